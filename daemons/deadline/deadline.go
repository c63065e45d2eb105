// Package deadline computes a guardian's lease decisions from clock readings alone: whether it may start a program,
// when it must stop and kill its programs, and how much grace they get. The simulation in package legion uses the same
// code.
package deadline

import (
	"time"

	"github.com/cohortd/cohort/internal/sys/clock"
)

// StartMargin is the minimum time before the soft deadline at which a program may still be started.
const StartMargin = 200 * time.Millisecond

// UnlordRetry is the delay before failed unlord hooks are run again.
const UnlordRetry = time.Second

// Timing holds the durations of one lease grant.
type Timing struct {
	Lease     time.Duration // L: a renewal sent at t is valid until t+L
	Soft      time.Duration // G: programs get their stop signal this long before expiry
	Kill      time.Duration // K: programs get SIGKILL this long before expiry
	Grace     time.Duration // stop signal to SIGKILL when the node died or aborted; default 500ms
	StopGrace time.Duration // stop signal to SIGKILL in a graceful stop; default 10s
	Cleanup   time.Duration // C: unlord hooks get SIGKILL this much later than other programs
	Wait      time.Duration // W: how long a release ticket is retried; slightly more than Lease + Cleanup
}

// Deadline is a guardian's view of its lease.
type Deadline struct {
	Timing  Timing
	Since   clock.Reading // when the newest accepted renewal was sent
	Forever bool          // there is no lease, because the daemons belong to no legion
}

// Remaining returns the time until the lease expires, measured on whichever clock has advanced most.
func (d Deadline) Remaining(now clock.Reading) time.Duration {
	return d.Timing.Lease - now.MaxSince(d.Since)
}

// MayStart reports whether enough of the lease is left to start a program.
func (d Deadline) MayStart(now clock.Reading) bool {
	return d.Forever || d.Remaining(now) >= d.Timing.Soft+StartMargin
}

// SoftExpired reports whether the soft deadline has passed, after which programs must be stopped.
func (d Deadline) SoftExpired(now clock.Reading) bool {
	return !d.Forever && d.Remaining(now) <= d.Timing.Soft
}

// UntilKill returns the time until all programs must be killed. It is meaningless if Forever is set.
func (d Deadline) UntilKill(now clock.Reading) time.Duration {
	return d.Remaining(now) - d.Timing.Kill
}

// MustKill reports whether the kill time has been reached.
func (d Deadline) MustKill(now clock.Reading) bool {
	return !d.Forever && d.UntilKill(now) <= 0
}

// UntilCleanupEnds returns the time until the unlord hooks must be killed. It is meaningless if Forever is set.
func (d Deadline) UntilCleanupEnds(now clock.Reading) time.Duration {
	return d.UntilKill(now) + d.Timing.Cleanup
}

// MayUnlord reports whether enough of the lease and the cleanup time is left to start or retry the unlord hooks.
func (d Deadline) MayUnlord(now clock.Reading) bool {
	return d.Forever || d.UntilCleanupEnds(now) > StartMargin
}

// Extend applies a renewal that was sent at since, and reports whether it was accepted. An older renewal is ignored,
// because messages may be delayed and a lease never shrinks. So is one from the future, which cannot be a reading of
// this machine's clocks.
func (d *Deadline) Extend(since, now clock.Reading) bool {
	newer := since.Boot >= d.Since.Boot && since.Raw >= d.Since.Raw && since != d.Since
	if !newer || since.Boot > now.Boot || since.Raw > now.Raw {
		return false
	}
	d.Since = since
	return true
}

// TimerInterval returns how far ahead to arm a timer for a deadline that is left away. Timers cannot use
// CLOCK_MONOTONIC_RAW, so following the faster of two clocks takes several steps: three quarters of the remaining time
// at first, and at most 100ms near the end.
func TimerInterval(left time.Duration, nearEnd bool) time.Duration {
	const step = 100 * time.Millisecond
	switch {
	case left <= 0:
		return time.Millisecond
	case nearEnd || left <= step:
		return min(left, step)
	}
	return max(step, left*3/4)
}

// Reason is the cause of a guardian's shutdown. The values are part of the wire format. A node accepts one that it does not know.
type Reason uint8

const (
	Stop          Reason = iota + 1 // graceful stop
	Abort                           // the node gave up the epoch
	Expired                         // the soft deadline passed
	NodeDied                        // the node died
	HookFailed                      // a lord hook failed
	ProtocolError                   // the node sent a malformed message
	GuardianLost                    // the guardian died; set only by the node's handle
	Orphans                         // a daemon crashed and left untagged processes; the guardian stops as for Stop
)

var reasonNames = [...]string{
	"", "stop", "abort", "deadline", "node died", "lord hook failed", "protocol error", "guardian lost", "orphans",
}

func (r Reason) String() string {
	if int(r) < len(reasonNames) {
		return reasonNames[r]
	}
	return "unknown"
}

// Grace returns the time that programs get between their stop signal and SIGKILL. For an unplanned shutdown the result
// never extends past the kill time, and part of the remaining time is reserved for unlord hooks, if there are any.
func Grace(reason Reason, d Deadline, now clock.Reading, requested time.Duration, hasUnlordHooks bool) time.Duration {
	t := d.Timing
	grace := t.Grace
	switch reason {
	case Stop:
		return requested // the node keeps renewing; if it stops, the kill time still applies
	case Expired:
		grace = t.Soft - t.Kill
	}

	if d.Forever {
		return t.Grace
	}

	grace = min(grace, d.UntilKill(now))
	if hasUnlordHooks {
		reserve := min(t.Soft/4, (t.Soft-t.Kill)/2)
		grace = min(grace, d.UntilKill(now)-reserve)
	}
	return max(grace, 0)
}
