package lock

import (
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/cachefsm/op"
	"github.com/cohortd/cohort/internal/sys/clock"
	"github.com/cohortd/cohort/legion/lease"
)

// Outcome is the way in which an attempt to run a workload under a lock ended.
type Outcome uint8

// The outcomes of [Hold]. All but NotAcquired mean that the workload was started.
const (
	NotAcquired Outcome = iota
	Finished            // the workload ended on its own, or its guardian did
	Stopped             // the workload was stopped gracefully at the caller's request
	Drained             // the workload was stopped gracefully by a drain or shutdown of the node, or by an operator
	Lost                // the workload was aborted because the lease ended or could not be renewed
)

// String returns the outcome in lower case.
func (o Outcome) String() string {
	return [...]string{"not acquired", "finished", "stopped", "drained", "lost"}[o]
}

var exitReasons = map[Outcome]api.LockExitReason{
	Finished: api.LockExitFinished,
	Stopped:  api.LockExitTerminated,
	Drained:  api.LockExitDrained,
	Lost:     api.LockExitLost,
}

// pollInterval limits the sleep of a client that has a lease, because Go's timers do not count a suspend (R5).
const pollInterval = 100 * time.Millisecond

// Contender is the state machine of a lock's client. It accepts offers until one starts the workload, and is done when
// that epoch has ended. It drives a [lease.Holder] with the node's responses in place of the replicated state.
//
// It does no I/O and reads no clock, so that the lease simulation can run it. [Hold] performs its actions.
type Contender struct {
	name    string
	id      uint64
	minHold time.Duration
	holder  *lease.Holder
	state   lord.State // the last offer, with the phase that the node has reported since
	intent  lease.Intent

	started   bool // the workload was started, at startedAt
	startedAt clock.Reading
	outcome   Outcome
	reason    string
	stoppedAt clock.Reading // start of the graceful stop
	killed    bool          // the workload was killed, at killedAt
	killedAt  clock.Reading
}

// NewContender returns the state machine of the client with the given secret ID.
func NewContender(name string, id uint64, minHold time.Duration) *Contender {
	return &Contender{name: name, id: id, minHold: minHold, holder: lease.NewHolder(name, "", id, false)}
}

// Holder returns the contender's lease holder, for inspection only.
func (c *Contender) Holder() *lease.Holder { return c.holder }

// Waiting reports whether the client must now ask the node for an offer.
func (c *Contender) Waiting() bool {
	return !c.started && !c.intent.Decline && c.holder.Phase() == lease.Idle
}

// Stuck reports whether a process of the workload still exists a whole lease duration after SIGKILL.
func (c *Contender) Stuck(now clock.Reading) bool {
	return c.killed && c.holder.HasWorkload() && now.MaxSince(c.killedAt) > c.holder.Timing().Lease
}

// Done reports whether the client may exit: it has no workload, nothing to release and no reason to wait.
func (c *Contender) Done() bool { return (c.started || c.intent.Decline) && !c.holder.Busy() }

// Outcome returns how the attempt ended and, if the lock was lost, why.
func (c *Contender) Outcome() (o Outcome, reason string) { return c.outcome, c.reason }

// GiveUp ends the wait for the lock. It has no effect on a workload that has been started.
func (c *Contender) GiveUp() { c.intent.Decline = true }

// Stop ends the wait for the lock, or stops the workload gracefully.
func (c *Contender) Stop() { c.intent = lease.Intent{Decline: true, Quit: true} }

// OnOffer handles an offer. The next Step accepts it, unless the client has given up.
func (c *Contender) OnOffer(a api.AcquireLockResponse) {
	if !c.started && c.holder.Phase() == lease.Idle {
		c.state = lord.State{Phase: lord.Offered, Epoch: a.Epoch, Incarnation: c.id, Timing: decodeTiming(a.Timing)}
	}
}

// Step advances the contender to the current time. The caller must call it after every event, and after NextWakeup.
func (c *Contender) Step(now clock.Reading) []lease.Action {
	h := c.holder
	// The cluster revokes only a handover. A stop that the caller requested would otherwise renew forever if the
	// guardian hangs.
	stopping := c.outcome == Stopped || c.outcome == Drained
	overdue := now.MinSince(c.stoppedAt) > h.Timing().StopGrace+lease.RevokeMargin
	if stopping && h.HasWorkload() && overdue {
		c.state.Phase = lord.Revoked
	}
	if h.ReleasePendingFor(now) > lease.ReleaseWait { // the node is gone or has no quorum; the lease is left to expire
		h.OnReleased(h.Epoch())
	}
	return c.record(now, h.Step(now, c.state, c.intent))
}

// NextWakeup returns the time until Step must be called again if no event occurs.
func (c *Contender) NextWakeup(now clock.Reading) time.Duration {
	if c.holder.Phase() == lease.Idle {
		return time.Hour
	}
	return c.holder.NextWakeup(now, pollInterval)
}

// Renewal returns the request for an action of kind [lease.DoRenew].
func (c *Contender) Renewal(a lease.Action) api.RenewLockRequest {
	return api.RenewLockRequest{Name: c.name, Client: c.id, Epoch: a.Epoch, Seq: a.Seq, Attempt: a.Attempt}
}

// OnRenewalReply handles the node's response to r. An unknown status confirms nothing.
func (c *Contender) OnRenewalReply(now clock.Reading, r api.RenewLockRequest, status api.LockStatus) []lease.Action {
	code := op.OK
	switch status {
	case api.LockHeld:
	case api.LockReleasing:
		if r.Epoch == c.state.Epoch && c.state.Phase == lord.Offered {
			c.state.Phase = lord.Releasing
		}
	case api.LockLost:
		code = op.Refused
	default:
		return nil
	}

	out := c.Step(now) // first, so that the confirmation does not start a workload that must stop
	return append(out, c.record(now, c.holder.OnRenewalReply(now, r.Epoch, r.Seq, code))...)
}

// Release returns the request for an action of kind [lease.DoRelease]. It asks the node to keep the lock for the rest
// of the minimum hold.
func (c *Contender) Release(now clock.Reading, a lease.Action) api.ReleaseLockRequest {
	r := api.ReleaseLockRequest{Name: c.name, Client: c.id, Epoch: a.Epoch, Reason: exitReasons[c.outcome]}
	if c.outcome != NotAcquired {
		r.Hold = max(c.minHold-now.MinSince(c.startedAt), 0)
	}
	return r
}

// OnReleased handles the node's response to r.
func (c *Contender) OnReleased(r api.ReleaseLockRequest) { c.holder.OnReleased(r.Epoch) }

// OnWorkloadStarted handles the result of starting the workload; ok is false if the start failed.
func (c *Contender) OnWorkloadStarted(now clock.Reading, ok bool) []lease.Action {
	out := c.record(now, c.holder.OnWorkloadStarted(now, c.holder.Epoch(), ok))
	if !ok {
		c.outcome = NotAcquired
		c.reason = ""
	}
	return out
}

// OnWorkloadStopping handles the report that the workload has begun to stop.
func (c *Contender) OnWorkloadStopping(now clock.Reading) []lease.Action {
	out := c.noteOwnEnd(now)
	return append(out, c.record(now, c.holder.OnWorkloadStopping(now, c.holder.Epoch()))...)
}

// OnWorkloadDown handles the report that all processes of the workload have been reaped.
func (c *Contender) OnWorkloadDown(now clock.Reading, o lease.WorkloadOutcome) []lease.Action {
	out := c.noteOwnEnd(now)
	if o.Expired { // a renewal was confirmed in time, but reached the guardian too late
		c.outcome = Lost
	}
	return append(out, c.record(now, c.holder.OnWorkloadDown(now, c.holder.Epoch(), o))...)
}

// noteOwnEnd records that the workload has finished, unless it was being stopped or the lease has run out.
func (c *Contender) noteOwnEnd(now clock.Reading) []lease.Action {
	out := c.record(now, c.holder.CheckDeadlines(now, nil))
	if c.holder.Phase() == lease.Lord {
		c.outcome = Finished
	}
	return out
}

// record derives the outcome from the holder's actions, and returns them. The first cause of a stop counts, except that
// a graceful stop can still end in the loss of the lock.
func (c *Contender) record(now clock.Reading, actions []lease.Action) []lease.Action {
	for _, a := range actions {
		switch {
		case a.Kind == lease.DoStart:
			c.started = true
			c.startedAt = now
		case a.Kind == lease.DoKill && !c.killed:
			c.killed = true
			c.killedAt = now
		case c.outcome == Finished, c.outcome == Lost:
		case a.Kind == lease.DoLoseLordship && !c.holder.Renewing():
			c.outcome = Lost
			c.reason = a.Detail
		case a.Kind == lease.DoLoseLordship && a.Detail == lease.DetailQuit:
			c.outcome = Stopped
			c.stoppedAt = now
		case a.Kind == lease.DoLoseLordship:
			c.outcome = Drained
			c.stoppedAt = now
		case a.Kind == lease.DoAbort:
			c.outcome = Lost
			c.reason = "the lease ended before the graceful stop did"
		}
	}
	return actions
}
