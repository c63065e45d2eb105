// Package lease implements both sides of one lease. A [Holder] accepts, renews and releases it, and stops its [Workload]
// before it can expire. A [Timer] decides when the cluster may take it away. Legions and locks share this code.
// docs/internals/lease.md states the safety guarantee and the rules that are cited here as R1, R2 and so on.
//
// The package does no I/O and reads no clock, so a deterministic simulation can run it.
//
// This package is part of cohort's implementation and carries no compatibility promise.
package lease

import (
	"time"

	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/internal/sys/clock"
)

// Phase is the state of this node in the life cycle of one lease epoch.
type Phase uint8

// The phases of a Holder.
const (
	Idle      Phase = iota
	Accepting       // offered the lease and renewing it, but not yet lord
	Lord            // lord until the soft deadline
	Stopping        // no longer lord; stopping the workload, then releasing the lease
)

const (
	acceptMargin = 500 * time.Millisecond // time that must remain before the soft deadline to become lord (R7)
	releaseRetry = 200 * time.Millisecond
)

// ReleaseWait is how long a process that wants to exit waits for its Release to commit. The lease then has to expire.
const ReleaseWait = 2 * time.Second

// Details of a DoLoseLordship action that callers distinguish.
const (
	DetailQuit         = "node is draining or shutting down"
	DetailGuardianExit = "the guardian exited"
)

// ActionKind identifies a side effect that the holder requests from its caller.
type ActionKind uint8

// The kinds of Action.
const (
	DoRenew        ActionKind = iota + 1 // send a renewal; uses epoch, seq and attempt
	DoStart                              // start the workload; uses epoch and leaseStart
	DoExtend                             // extend the workload's deadline to count from leaseStart
	DoStop                               // stop the workload gracefully
	DoAbort                              // stop the workload with the short crash grace period
	DoKill                               // SIGKILL the workload from the main process (R13)
	DoRelease                            // propose a Release; uses epoch, incarnation and reason
	DoBecomeLord                         // this node became lord of epoch
	DoLoseLordship                       // this node is no longer lord of epoch; detail gives the cause
	DoAlarm                              // report an error that needs an operator; uses detail
	DoAbandon                            // end the retries of the unlord hooks, because an operator has cleared their failure
)

// Action is a side effect that the holder requests, with its arguments.
type Action struct {
	Kind        ActionKind
	Epoch       uint64
	Incarnation uint64
	Seq         uint64
	Attempt     int // 0 for the first attempt of a renewal round
	LeaseStart  clock.Reading
	Reason      lord.Reason
	Detail      string
}

// Holder is the lease holder's state machine: it accepts, renews and releases the lease of one legion, one epoch at a
// time. It does no I/O and reads no clock; each call passes the current time and returns the actions to perform.
type Holder struct {
	legion, node          string
	incarnation           uint64
	swept                 bool   // no process of an earlier incarnation remains on this machine
	FirstLocalIncarnation uint64 // first incarnation run on this machine; if the node was cloned, earlier ones may still run elsewhere
	AlignRenewals         bool   // renew at multiples of the interval, so that several leases share a log entry
	endedEpoch            uint64 // this node is done with epochs up to this one
	phase                 Phase
	epoch                 uint64
	timing                lord.LeaseTiming

	renewing   bool
	seq        uint64           // sequence number of the last renewal sent
	pending    []pendingRenewal // renewals without a reply
	roundSeq   uint64           // first sequence number of the current round
	roundAt    clock.Reading
	attempt    int
	sentAt     clock.Reading
	confirmed  uint64        // highest confirmed sequence number
	leaseStart clock.Reading // t_s, the send time of that renewal; the lease expires at t_s + L

	workload       workloadPhase
	graceful       bool // the stop is graceful, so renewals continue
	killed         bool // DoKill was issued for the current leaseStart
	block          bool // the latest Intent.Block
	abandoned      bool // DoAbandon was issued
	reason         lord.Reason
	undone         bool // all processes were reaped and the lord hooks were undone
	releaseSent    bool // a Release was sent at least once
	firstReleaseAt clock.Reading
	lastReleaseAt  clock.Reading

	staleEpoch     uint64 // epoch of an earlier incarnation for which a Release was sent
	staleReleaseAt clock.Reading
}

// workloadPhase is the holder's record of whether the daemons and hooks of its epoch are running.
type workloadPhase uint8

const (
	noWorkload workloadPhase = iota
	workloadStarting
	workloadUp
)

// NewHolder returns an idle Holder. swept reports that no process of an earlier incarnation remains on this machine.
func NewHolder(legion, node string, incarnation uint64, swept bool) *Holder {
	return &Holder{legion: legion, node: node, incarnation: incarnation, swept: swept}
}

// Phase returns the holder's phase.
func (h *Holder) Phase() Phase { return h.phase }

// Epoch returns the epoch that the holder accepted or declined last.
func (h *Holder) Epoch() uint64 { return h.epoch }

// Timing returns the timing parameters that were granted with Epoch.
func (h *Holder) Timing() lord.LeaseTiming { return h.timing }

// Renewing reports whether the holder still renews the lease of Epoch.
func (h *Holder) Renewing() bool { return h.renewing }

// InPlannedStop reports whether the holder is giving up a lease voluntarily, and still renews it (R15).
func (h *Holder) InPlannedStop() bool {
	return h.phase == Stopping && h.reason == lord.Planned && h.renewing
}

// HasWorkload reports whether a workload is starting or has processes that are not yet reaped.
func (h *Holder) HasWorkload() bool { return h.workload != noWorkload }

// Intent is the local node's request to refuse or give up the lease, for example because it is draining or shutting
// down.
type Intent struct {
	Decline      bool // decline offers
	Quit         bool // give up a lease that is already held
	Block        bool // keep the lease until the unlord hooks have succeeded, or their failure is cleared
	UnlordFailed bool // all unlord hooks of the workload have run, and one is being retried
}

// Step advances the holder to the current time and replicated state, and returns the actions to perform.
func (h *Holder) Step(now clock.Reading, s lord.State, intent Intent) []Action {
	out := h.CheckDeadlines(now, nil)
	out = h.followState(now, s, intent, out)
	out = h.followUnlord(s, intent, out)
	out = h.renew(now, out)
	return h.release(now, out)
}

// CheckDeadlines aborts the workload at the soft deadline and kills it at the kill time. Every event handler that
// returns actions calls it first, so that a reply arriving after the soft deadline cannot restore lordship (R11).
func (h *Holder) CheckDeadlines(now clock.Reading, out []Action) []Action {
	if h.confirmed == 0 || h.phase == Idle {
		return out
	}

	left := h.leaseLeft(now)
	if left <= h.timing.Soft && (h.phase == Lord || (h.phase == Stopping && h.graceful)) {
		out = h.abort(lord.Lost, "the lease was not renewed in time", out)
	}

	// The guardian has the same deadline. This kill covers a guardian that hangs (R13).
	if left <= h.timing.Kill && h.workload != noWorkload && !h.killed {
		h.killed = true
		out = append(out, Action{Kind: DoKill, Epoch: h.epoch})
	}
	return out
}

// followState reacts to changes of the replicated lease state and of the node's intent.
func (h *Holder) followState(now clock.Reading, s lord.State, intent Intent, out []Action) []Action {
	if h.phase == Idle {
		return h.handleOffer(now, s, intent, out)
	}

	ended := s.Epoch > h.epoch || (s.Epoch == h.epoch && (s.Phase == lord.Vacant || s.Phase == lord.Revoked))
	switch {
	case ended:
		out = h.abortLostEpoch("the lease expired or was revoked", out)
		if s.Epoch > h.epoch || s.Phase == lord.Vacant {
			h.closeIfStopped()
		}
		if h.phase == Idle {
			return h.handleOffer(now, s, intent, out)
		}
	case h.phase == Accepting && intent.Decline:
		out = h.StopGracefully(lord.Declined, "offer declined", out)
	case h.phase == Lord && intent.Quit:
		out = h.StopGracefully(lord.Planned, DetailQuit, out)
	case h.phase != Stopping && s.Epoch == h.epoch && s.Phase == lord.Releasing:
		out = h.StopGracefully(lord.Planned, "handed over", out)
	}
	return out
}

// followUnlord decides how long a failed unlord hook is retried (R16). The guardian retries until the lease and the
// cleanup time end, so the holder only has to stop renewing, or to continue.
func (h *Holder) followUnlord(s lord.State, intent Intent, out []Action) []Action {
	h.block = intent.Block
	switch cleared := s.Standing.Unlord[h.node] == (lord.UnlordResult{Epoch: h.epoch}); {
	case !intent.UnlordFailed || h.phase != Stopping || h.workload != workloadUp:
	case !intent.Block:
		h.renewing = false
	case cleared && !h.abandoned:
		h.abandoned = true
		out = append(out, Action{Kind: DoAbandon, Epoch: h.epoch})
	}
	return out
}

// handleOffer accepts or declines a lease offered to this node, or releases a lease that an earlier incarnation of this
// node still holds.
func (h *Holder) handleOffer(now clock.Reading, s lord.State, intent Intent, out []Action) []Action {
	if s.Phase == lord.Vacant || s.Holder != h.node || s.Epoch <= h.endedEpoch {
		return out
	}
	if s.Incarnation != h.incarnation {
		// The sweep proves only that earlier incarnations on this machine have stopped.
		// The upper 32 bits count the node's starts (R30, R31).
		due := h.staleEpoch != s.Epoch || now.MaxSince(h.staleReleaseAt) >= releaseRetry
		ranHereEarlier := s.Incarnation>>32 < h.incarnation>>32 && s.Incarnation>>32 >= h.FirstLocalIncarnation
		if h.swept && ranHereEarlier && due {
			h.staleEpoch = s.Epoch
			h.staleReleaseAt = now
			out = append(out, Action{Kind: DoRelease, Epoch: s.Epoch, Incarnation: s.Incarnation, Reason: lord.Dead})
		}
		return out
	}
	if s.Phase != lord.Offered && s.Phase != lord.Held {
		return out
	}

	// An offer may be arbitrarily old, so nothing starts before a renewal is confirmed (R7).
	*h = Holder{
		legion:                h.legion,
		node:                  h.node,
		incarnation:           h.incarnation,
		swept:                 h.swept,
		FirstLocalIncarnation: h.FirstLocalIncarnation,
		endedEpoch:            h.endedEpoch,
		AlignRenewals:         h.AlignRenewals,
		phase:                 Accepting,
		epoch:                 s.Epoch,
		timing:                s.Timing,
		renewing:              true,
	}
	if intent.Decline {
		return h.StopGracefully(lord.Declined, "offer declined", out)
	}
	return out
}

// StopGracefully begins an orderly stop of the workload. Renewals continue until all its processes have exited (R15).
func (h *Holder) StopGracefully(reason lord.Reason, detail string, out []Action) []Action {
	if h.phase == Lord {
		out = append(out, Action{Kind: DoLoseLordship, Epoch: h.epoch, Detail: detail})
	}

	h.phase = Stopping
	h.graceful = true
	h.reason = reason
	switch h.workload {
	case noWorkload:
		h.undone = true
		h.renewing = false
	case workloadUp:
		out = append(out, Action{Kind: DoStop, Epoch: h.epoch})
	}
	return out
}

// abort stops renewing and stops the workload immediately. Its processes are killed after crash-grace, and no later
// than the kill time D - K.
func (h *Holder) abort(reason lord.Reason, detail string, out []Action) []Action {
	if h.phase == Lord {
		out = append(out, Action{Kind: DoLoseLordship, Epoch: h.epoch, Detail: detail})
	}
	if h.phase == Stopping && !h.graceful {
		return out
	}

	h.phase = Stopping
	h.graceful = false
	h.renewing = false
	h.reason = reason
	switch h.workload {
	case noWorkload:
		h.undone = true
	case workloadUp:
		out = append(out, Action{Kind: DoAbort, Epoch: h.epoch})
	}
	return out
}

// GiveUp stops renewing a lease whose workload does not start or stop. The lease is released only if the workload goes
// down. Otherwise it expires.
func (h *Holder) GiveUp(detail string) []Action { return h.abort(lord.Lost, detail, nil) }

// abortLostEpoch aborts an epoch that the replicated state has ended or revoked. The Release that follows may be
// refused, which is harmless.
func (h *Holder) abortLostEpoch(detail string, out []Action) []Action {
	return h.abort(lord.Lost, detail, out)
}

// closeIfStopped returns the holder to idle if its workload has exited. It is called when the replicated state shows
// that the epoch has ended.
func (h *Holder) closeIfStopped() {
	if h.phase == Stopping && h.workload == noWorkload {
		h.closeEpoch()
	}
}

func (h *Holder) closeEpoch() {
	h.endedEpoch = max(h.endedEpoch, h.epoch)
	h.phase = Idle
	h.renewing = false
	h.pending = nil
	h.confirmed = 0
}

// OnWorkloadStarted handles the result of starting the workload; ok is false if the start failed.
func (h *Holder) OnWorkloadStarted(now clock.Reading, epoch uint64, ok bool) []Action {
	out := h.CheckDeadlines(now, nil)
	if epoch != h.epoch || h.workload != workloadStarting {
		return out
	}
	if !ok {
		h.workload = noWorkload
		out = h.abort(lord.Failed, "the guardian failed to start", out)
		h.reason = lord.Failed
		h.undone = true
		h.renewing = false
		return out
	}

	// The lease may have been extended or lost during the start, when the workload could not receive actions.
	h.workload = workloadUp
	switch {
	case h.phase == Stopping && h.graceful:
		out = append(out, Action{Kind: DoExtend, Epoch: epoch, LeaseStart: h.leaseStart}, Action{Kind: DoStop, Epoch: epoch})
	case h.phase == Stopping:
		out = append(out, Action{Kind: DoAbort, Epoch: epoch})
	default:
		out = append(out, Action{Kind: DoExtend, Epoch: epoch, LeaseStart: h.leaseStart})
	}
	if h.killed {
		out = append(out, Action{Kind: DoKill, Epoch: epoch})
	}
	return out
}

// OnWorkloadStopping handles the report that the guardian has begun to exit. Whatever the cause, this node gives up the
// epoch permanently (R20).
func (h *Holder) OnWorkloadStopping(now clock.Reading, epoch uint64) []Action {
	out := h.CheckDeadlines(now, nil)
	if epoch != h.epoch || h.workload == noWorkload || h.phase == Stopping {
		return out
	}
	if h.block { // keep renewing, in case an unlord hook fails
		return h.StopGracefully(lord.Lost, DetailGuardianExit, out)
	}
	return h.abort(lord.Lost, DetailGuardianExit, out)
}

// OnWorkloadDown handles the report that all processes of the epoch have been reaped.
func (h *Holder) OnWorkloadDown(now clock.Reading, epoch uint64, o WorkloadOutcome) []Action {
	out := h.CheckDeadlines(now, nil)
	if epoch != h.epoch || h.workload == noWorkload {
		return out
	}

	h.workload = noWorkload
	if h.phase == Lord {
		out = h.abort(lord.Lost, DetailGuardianExit, out)
	}
	if o.HookFailed {
		h.reason = lord.Failed
	}

	h.renewing = false
	h.undone = o.Undone
	if !o.Undone {
		// The effects of the lord hook may remain, so an early release is unsafe. Let the lease expire (R16).
		h.graceful = false
		if !o.HookFailed {
			h.closeEpoch()
		}
		out = append(out, Action{Kind: DoAlarm, Epoch: epoch, Detail: "an unlord hook failed; waiting for the lease to expire"})
	}
	return out
}

// AwaitingExpiry reports whether a lord hook failed and could not be undone. The holder then waits for the lease to
// expire, but must still send a Release that records the failure. Otherwise this node would win every following
// election.
func (h *Holder) AwaitingExpiry() bool {
	return h.phase == Stopping && h.workload == noWorkload && !h.undone
}

// release requests a Release once the workload is down, and repeats it until it is committed.
func (h *Holder) release(now clock.Reading, out []Action) []Action {
	// A successor may start at once. All processes must be reaped, and the hooks undone or their time over (R16).
	inCleanupTime := h.AwaitingExpiry() && now.MinSince(h.leaseStart) < h.timing.Lease+h.timing.Cleanup
	if h.phase != Stopping || h.workload != noWorkload || inCleanupTime {
		return out
	}

	if h.releaseSent && now.MaxSince(h.lastReleaseAt) < releaseRetry {
		return out
	}
	if !h.releaseSent {
		h.releaseSent = true
		h.firstReleaseAt = now
	}
	h.lastReleaseAt = now
	return append(out, Action{Kind: DoRelease, Epoch: h.epoch, Incarnation: h.incarnation, Reason: h.reason})
}

// OnReleased handles the reply to a Release, which was either applied or refused because the epoch had already ended.
func (h *Holder) OnReleased(epoch uint64) {
	if epoch == h.epoch && h.phase == Stopping && h.workload == noWorkload {
		h.closeEpoch()
	}
}

// Busy reports whether the holder has an epoch that it must stop or release before the node can exit.
func (h *Holder) Busy() bool { return h.phase != Idle && !h.AwaitingExpiry() }

// ReleasePendingFor returns how long the holder has been waiting only for the reply to a Release, or 0.
func (h *Holder) ReleasePendingFor(now clock.Reading) time.Duration {
	if h.phase != Stopping || h.workload != noWorkload || !h.releaseSent {
		return 0
	}
	return now.MaxSince(h.firstReleaseAt)
}

// NextWakeup returns the time until step must be called again if no event occurs, at most maxWait.
func (h *Holder) NextWakeup(now clock.Reading, maxWait time.Duration) time.Duration {
	wait := maxWait
	sooner := func(d time.Duration) { wait = min(wait, max(d, 0)) }
	if h.renewing {
		if h.confirmed >= h.roundSeq {
			sooner(h.untilNextRound(now))
		} else {
			sooner(h.retryInterval(now) - now.MaxSince(h.sentAt))
		}
	}

	if h.confirmed > 0 {
		left := h.leaseLeft(now)
		if h.phase == Lord || (h.phase == Stopping && h.graceful) {
			sooner(left - h.timing.Soft)
		}
		if h.workload != noWorkload && !h.killed {
			sooner(left - h.timing.Kill)
		}
	}

	if h.phase == Stopping && h.workload == noWorkload && h.releaseSent {
		sooner(releaseRetry - now.MaxSince(h.lastReleaseAt))
	}
	if h.AwaitingExpiry() && !h.releaseSent { // release before the granter expires the epoch and elects this node again
		sooner(h.timing.Lease + h.timing.Cleanup - now.MinSince(h.leaseStart))
	}
	return wait
}
