package legion

import (
	"time"

	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/internal/sys/clock"
)

// holderPhase is the state of this node in the life cycle of one lease epoch.
type holderPhase uint8

const (
	phaseIdle      holderPhase = iota
	phaseAccepting             // offered the lease and renewing it, but not yet lord
	phaseLord                  // lord until the soft deadline
	phaseStopping              // no longer lord; stopping the workload, then releasing the lease
)

const (
	acceptMargin = 500 * time.Millisecond // time that must remain before the soft deadline to become lord (R7)
	releaseRetry = 200 * time.Millisecond
)

// actionKind identifies a side effect that the holder requests from its caller.
type actionKind uint8

const (
	doRenew        actionKind = iota + 1 // send a renewal; uses epoch, seq and attempt
	doStart                              // start the workload; uses epoch and leaseStart
	doExtend                             // extend the workload's deadline to count from leaseStart
	doStop                               // stop the workload gracefully
	doAbort                              // stop the workload with the short crash grace period
	doKill                               // SIGKILL the workload from the main process (R13)
	doRelease                            // propose a Release; uses epoch, incarnation and reason
	doBecomeLord                         // this node became lord of epoch
	doLoseLordship                       // this node is no longer lord of epoch; detail gives the cause
	doAlarm                              // report an error that needs an operator; uses detail
)

// holderAction is a side effect that the holder requests, with its arguments.
type holderAction struct {
	kind        actionKind
	epoch       uint64
	incarnation uint64
	seq         uint64
	attempt     int // 0 for the first attempt of a renewal round
	leaseStart  clock.Reading
	reason      lord.Reason
	detail      string
}

// holder is the lease holder's state machine: it accepts, renews and releases the lease of one legion, one epoch at a
// time. It does no I/O and reads no clock; each call passes the current time and returns the actions to perform.
type holder struct {
	legion, node          string
	incarnation           uint64
	swept                 bool   // no process of an earlier incarnation remains on this machine
	firstLocalIncarnation uint64 // first incarnation run on this machine; if the node was cloned, earlier ones may still run elsewhere
	alignRenewals         bool   // Deps.AlignRenewals
	endedEpoch            uint64 // this node is done with epochs up to this one
	phase                 holderPhase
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
	killed         bool // doKill was issued for the current leaseStart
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

func newHolder(legion, node string, incarnation uint64, swept bool) *holder {
	return &holder{legion: legion, node: node, incarnation: incarnation, swept: swept}
}

// nodeIntent is the local node's request to refuse or give up the lease, for example because it is draining or shutting
// down.
type nodeIntent struct {
	decline bool // decline offers
	quit    bool // give up a lease that is already held
}

// step advances the holder to the current time and replicated state, and returns the actions to perform.
func (h *holder) step(now clock.Reading, s lord.State, w nodeIntent) []holderAction {
	out := h.checkDeadlines(now, nil)
	out = h.followState(now, s, w, out)
	out = h.renew(now, out)
	return h.release(now, out)
}

// checkDeadlines aborts the workload at the soft deadline and kills it at the kill time. Every event handler that
// returns actions calls it first, so that a reply arriving after the soft deadline cannot restore lordship (R11).
func (h *holder) checkDeadlines(now clock.Reading, out []holderAction) []holderAction {
	if h.confirmed == 0 || h.phase == phaseIdle {
		return out
	}
	left := h.leaseLeft(now)
	if left <= h.timing.Soft && (h.phase == phaseLord || h.phase == phaseStopping && h.graceful) {
		out = h.abort(lord.Lost, "the lease was not renewed in time", out)
	}
	if left <= h.timing.Kill && h.workload != noWorkload && !h.killed {
		h.killed = true
		out = append(out, holderAction{kind: doKill, epoch: h.epoch})
	}
	return out
}

// followState reacts to changes of the replicated lease state and of the node's intent.
func (h *holder) followState(now clock.Reading, s lord.State, w nodeIntent, out []holderAction) []holderAction {
	if h.phase == phaseIdle {
		return h.handleOffer(now, s, w, out)
	}
	ended := s.Epoch > h.epoch || s.Epoch == h.epoch && (s.Phase == lord.Vacant || s.Phase == lord.Revoked)
	switch {
	case ended:
		out = h.abortLostEpoch("the lease expired or was revoked", out)
		if s.Epoch > h.epoch || s.Phase == lord.Vacant {
			h.closeIfStopped()
		}
		if h.phase == phaseIdle {
			return h.handleOffer(now, s, w, out)
		}
	case h.phase == phaseAccepting && w.decline:
		out = h.stopGracefully(lord.Declined, "offer declined", out)
	case h.phase == phaseLord && w.quit:
		out = h.stopGracefully(lord.Planned, detailQuit, out)
	case h.phase != phaseStopping && s.Epoch == h.epoch && s.Phase == lord.Releasing:
		out = h.stopGracefully(lord.Planned, "handed over", out)
	}
	return out
}

// handleOffer accepts or declines a lease offered to this node, or releases a lease that an earlier incarnation of this
// node still holds.
func (h *holder) handleOffer(now clock.Reading, s lord.State, w nodeIntent, out []holderAction) []holderAction {
	if s.Phase == lord.Vacant || s.Holder != h.node || s.Epoch <= h.endedEpoch {
		return out
	}
	if s.Incarnation != h.incarnation {
		// Release only for earlier incarnations. The upper 32 bits count the node's starts (R30, R31).
		if h.swept && s.Incarnation>>32 < h.incarnation>>32 && s.Incarnation>>32 >= h.firstLocalIncarnation && (h.staleEpoch != s.Epoch || now.MaxSince(h.staleReleaseAt) >= releaseRetry) {
			h.staleEpoch, h.staleReleaseAt = s.Epoch, now
			out = append(out, holderAction{kind: doRelease, epoch: s.Epoch, incarnation: s.Incarnation, reason: lord.Dead})
		}
		return out
	}
	if s.Phase != lord.Offered && s.Phase != lord.Held {
		return out
	}
	*h = holder{
		legion: h.legion, node: h.node, incarnation: h.incarnation, swept: h.swept, firstLocalIncarnation: h.firstLocalIncarnation, endedEpoch: h.endedEpoch,
		alignRenewals: h.alignRenewals, phase: phaseAccepting, epoch: s.Epoch, timing: s.Timing, renewing: true,
	}
	if w.decline {
		return h.stopGracefully(lord.Declined, "offer declined", out)
	}
	return out
}

// stopGracefully begins an orderly stop of the workload. Renewals continue until all its processes have exited (R15).
func (h *holder) stopGracefully(reason lord.Reason, detail string, out []holderAction) []holderAction {
	if h.phase == phaseLord {
		out = append(out, holderAction{kind: doLoseLordship, epoch: h.epoch, detail: detail})
	}
	h.phase, h.graceful, h.reason = phaseStopping, true, reason
	switch h.workload {
	case noWorkload:
		h.undone, h.renewing = true, false
	case workloadUp:
		out = append(out, holderAction{kind: doStop, epoch: h.epoch})
	}
	return out
}

// abort stops renewing and stops the workload immediately. Its processes are killed after crash-grace, and no later
// than the kill time D - K.
func (h *holder) abort(reason lord.Reason, detail string, out []holderAction) []holderAction {
	if h.phase == phaseLord {
		out = append(out, holderAction{kind: doLoseLordship, epoch: h.epoch, detail: detail})
	}
	if h.phase == phaseStopping && !h.graceful {
		return out
	}
	h.phase, h.graceful, h.renewing, h.reason = phaseStopping, false, false, reason
	switch h.workload {
	case noWorkload:
		h.undone = true
	case workloadUp:
		out = append(out, holderAction{kind: doAbort, epoch: h.epoch})
	}
	return out
}

// abortLostEpoch aborts an epoch that the replicated state has ended or revoked. The Release that follows may be
// refused, which is harmless.
func (h *holder) abortLostEpoch(detail string, out []holderAction) []holderAction {
	return h.abort(lord.Lost, detail, out)
}

// closeIfStopped returns the holder to idle if its workload has exited. It is called when the replicated state shows
// that the epoch has ended.
func (h *holder) closeIfStopped() {
	if h.phase == phaseStopping && h.workload == noWorkload {
		h.closeEpoch()
	}
}

func (h *holder) closeEpoch() {
	h.endedEpoch = max(h.endedEpoch, h.epoch)
	h.phase, h.renewing, h.pending, h.confirmed = phaseIdle, false, nil, 0
}

// onWorkloadStarted handles the result of starting the workload; ok is false if the start failed.
func (h *holder) onWorkloadStarted(now clock.Reading, epoch uint64, ok bool) []holderAction {
	out := h.checkDeadlines(now, nil)
	if epoch != h.epoch || h.workload != workloadStarting {
		return out
	}
	if !ok {
		h.workload = noWorkload
		out = h.abort(lord.Failed, "the guardian failed to start", out)
		h.reason, h.undone, h.renewing = lord.Failed, true, false
		return out
	}
	h.workload = workloadUp
	switch {
	case h.phase == phaseStopping && h.graceful:
		out = append(out, holderAction{kind: doExtend, epoch: epoch, leaseStart: h.leaseStart}, holderAction{kind: doStop, epoch: epoch})
	case h.phase == phaseStopping:
		out = append(out, holderAction{kind: doAbort, epoch: epoch})
	default:
		out = append(out, holderAction{kind: doExtend, epoch: epoch, leaseStart: h.leaseStart})
	}
	if h.killed {
		out = append(out, holderAction{kind: doKill, epoch: epoch})
	}
	return out
}

// onWorkloadStopping handles the report that the guardian has begun to exit. Whatever the cause, this node gives up the
// epoch permanently (R20).
func (h *holder) onWorkloadStopping(now clock.Reading, epoch uint64) []holderAction {
	out := h.checkDeadlines(now, nil)
	if epoch != h.epoch || h.workload == noWorkload || h.phase == phaseStopping {
		return out
	}
	return h.abort(lord.Lost, detailGuardianExit, out)
}

// onWorkloadDown handles the report that all processes of the epoch have been reaped.
func (h *holder) onWorkloadDown(now clock.Reading, epoch uint64, o WorkloadOutcome) []holderAction {
	out := h.checkDeadlines(now, nil)
	if epoch != h.epoch || h.workload == noWorkload {
		return out
	}
	h.workload = noWorkload
	if h.phase == phaseLord {
		out = h.abort(lord.Lost, detailGuardianExit, out)
	}
	if o.HookFailed {
		h.reason = lord.Failed
	}
	h.renewing, h.undone = false, o.Undone
	if !o.Undone {
		// The effects of the lord hook may remain, so an early release is unsafe. Let the lease expire (R16).
		h.graceful = false
		if !o.HookFailed {
			h.closeEpoch()
		}
		out = append(out, holderAction{kind: doAlarm, epoch: epoch, detail: "an unlord hook failed; waiting for the lease to expire"})
	}
	return out
}

// awaitingExpiry reports whether a lord hook failed and could not be undone. The holder then waits for the lease to
// expire, but must still send a Release that records the failure. Otherwise this node would win every following
// election.
func (h *holder) awaitingExpiry() bool {
	return h.phase == phaseStopping && h.workload == noWorkload && !h.undone
}

// release requests a Release once the workload is down, and repeats it until it is committed.
func (h *holder) release(now clock.Reading, out []holderAction) []holderAction {
	if h.phase != phaseStopping || h.workload != noWorkload || h.awaitingExpiry() && now.MinSince(h.leaseStart) < h.timing.Lease {
		return out
	}
	if h.releaseSent && now.MaxSince(h.lastReleaseAt) < releaseRetry {
		return out
	}
	if !h.releaseSent {
		h.releaseSent, h.firstReleaseAt = true, now
	}
	h.lastReleaseAt = now
	return append(out, holderAction{kind: doRelease, epoch: h.epoch, incarnation: h.incarnation, reason: h.reason})
}

// onReleased handles the reply to a Release, which was either applied or refused because the epoch had already ended.
func (h *holder) onReleased(epoch uint64) {
	if epoch == h.epoch && h.phase == phaseStopping && h.workload == noWorkload {
		h.closeEpoch()
	}
}

// busy reports whether the holder has an epoch that it must stop or release before the node can exit.
func (h *holder) busy() bool { return h.phase != phaseIdle && !h.awaitingExpiry() }

// releasePendingFor returns how long the holder has been waiting only for the reply to a Release, or 0.
func (h *holder) releasePendingFor(now clock.Reading) time.Duration {
	if h.phase != phaseStopping || h.workload != noWorkload || !h.releaseSent {
		return 0
	}
	return now.MaxSince(h.firstReleaseAt)
}

// nextWakeup returns the time until step must be called again if no event occurs, at most maxWait.
func (h *holder) nextWakeup(now clock.Reading, maxWait time.Duration) time.Duration {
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
		if h.phase == phaseLord || h.phase == phaseStopping && h.graceful {
			sooner(left - h.timing.Soft)
		}
		if h.workload != noWorkload && !h.killed {
			sooner(left - h.timing.Kill)
		}
	}
	if h.phase == phaseStopping && h.workload == noWorkload && h.releaseSent {
		sooner(releaseRetry - now.MaxSince(h.lastReleaseAt))
	}
	if h.awaitingExpiry() && !h.releaseSent { // release before the granter expires the epoch and elects this node again
		sooner(h.timing.Lease - now.MinSince(h.leaseStart))
	}
	return wait
}
