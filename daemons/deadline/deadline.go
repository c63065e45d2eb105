// Package deadline is what a guardian decides of its lease from the clocks alone: when it may start something, when all
// must end, and how long that may take. The simulation of package legion keeps to the same.
package deadline

import (
	"time"

	"github.com/cohortd/cohort/internal/clock"
)

// StartMargin is how much more than the soft time must be left for anything to be started.
const StartMargin = 200 * time.Millisecond

// Timing is the times of one grant.
type Timing struct {
	Lease     time.Duration // L: a renewal sent at t holds until t+L
	Soft      time.Duration // G: this long before the end all is stopped
	Kill      time.Duration // K: this long before the end all is killed
	Grace     time.Duration // TERM to KILL when the node died or gave up; 500 ms
	StopGrace time.Duration // TERM to KILL when all goes to plan; 10 s
	Wait      time.Duration // W: a ticket is repeated this long at most; a little more than Lease
}

// Deadline is what a guardian knows of its lease.
type Deadline struct {
	Timing  Timing
	Since   clock.Reading // when the newest renewal that counts was sent
	Forever bool          // of no legion: there is no lease
}

// Left is the time until the lease ends, on the fastest clock.
func (d Deadline) Left(now clock.Reading) time.Duration {
	return d.Timing.Lease - now.Longest(d.Since)
}

// MayStart says whether a program may be started now.
func (d Deadline) MayStart(now clock.Reading) bool {
	return d.Forever || d.Left(now) >= d.Timing.Soft+StartMargin
}

// Over says that the soft deadline has passed.
func (d Deadline) Over(now clock.Reading) bool {
	return !d.Forever && d.Left(now) <= d.Timing.Soft
}

// ToKill is the time until everything must be killed; not to be asked of a deadline that lasts for ever.
func (d Deadline) ToKill(now clock.Reading) time.Duration {
	return d.Left(now) - d.Timing.Kill
}

// MustKill says that the kill time has come.
func (d Deadline) MustKill(now clock.Reading) bool {
	return !d.Forever && d.ToKill(now) <= 0
}

// Extend takes a newer renewal. An older one changes nothing: pushes may be late, and a lease never shrinks. Neither does
// one from the future count, whose sender cannot have read this machine's clocks.
func (d *Deadline) Extend(since, now clock.Reading) bool {
	newer := since.Boot >= d.Since.Boot && since.Raw >= d.Since.Raw && since != d.Since
	if !newer || since.Boot > now.Boot || since.Raw > now.Raw {
		return false
	}
	d.Since = since
	return true
}

// Nap is how far ahead a timer may be armed. Timers know no raw clock, so a timer that must keep to the faster of two
// clocks is armed in steps: three quarters of the way while there is time, and 100 ms at most in the last part.
func Nap(left time.Duration, nearEnd bool) time.Duration {
	const step = 100 * time.Millisecond
	switch {
	case left <= 0:
		return time.Millisecond
	case nearEnd || left <= step:
		return min(left, step)
	}
	return max(step, left*3/4)
}

// Reason is why a guardian ends.
type Reason uint8

const (
	Stop   Reason = iota + 1 // to plan
	Abort                    // the node gave the epoch up
	Passed                   // the lease is running out
	Orphan                   // the node is dead
	Hook                     // a lord hook failed
	Broken                   // what came from the node made no sense
	Lost                     // the guardian itself is gone; only the node's handle says so
)

var reasonNames = [...]string{"", "stop", "abort", "deadline", "node died", "lord hook failed", "broken channel", "guardian lost"}

func (r Reason) String() string {
	if int(r) < len(reasonNames) {
		return reasonNames[r]
	}
	return "unknown"
}

// Grace is how long programs have from their stop signal to SIGKILL. Ends that were not planned stay clear of the kill
// time; when unlord hooks are to follow, these get a part of what little time there is.
func Grace(reason Reason, d Deadline, now clock.Reading, requested time.Duration, hasUnlordHooks bool) time.Duration {
	t := d.Timing
	grace := t.Grace
	switch reason {
	case Stop:
		return requested // the node goes on renewing; the kill time bounds it all the same
	case Passed:
		grace = t.Soft - t.Kill
	}
	if d.Forever {
		return t.Grace
	}
	grace = min(grace, d.ToKill(now))
	if hasUnlordHooks {
		reserve := min(t.Soft/4, (t.Soft-t.Kill)/2)
		grace = min(grace, d.ToKill(now)-reserve)
	}
	return max(grace, 0)
}
