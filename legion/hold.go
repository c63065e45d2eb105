package legion

import (
	"time"

	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/internal/clock"
)

// holderPhase is how far this node is with the epoch it was offered.
type holderPhase uint8

const (
	phaseIdle      holderPhase = iota
	phaseAccepting             // offered: renewing, not lord yet
	phaseLord                  // lord while the clock says so
	phaseStopping              // lord no more; what it ran is being ended, then the epoch is released
)

const (
	acceptMargin = 500 * time.Millisecond // a lease must reach this far past its soft deadline to become lord (R7)
	releaseRetry = 200 * time.Millisecond
)

// actionKind is what the holder wants done.
type actionKind uint8

const (
	doRenew        actionKind = iota + 1 // send a renewal, with epoch, seq, try
	doStart                              // start what the epoch runs, with epoch, since
	doExtend                             // a newer renewal counts from since
	doStop                               // planned
	doAbort                              // forced
	doKill                               // the second killer (R13)
	doRelease                            // epoch, boot, reason
	doBecomeLord                         // became lord of epoch
	doLoseLordship                       // stopped being lord of epoch, with why
	doAlarm                              // with why: an operator must look
)

type holderAction struct {
	kind        actionKind
	epoch       uint64
	incarnation uint64
	seq         uint64
	attempt     int // 0: the first of its round
	leaseStart  clock.Reading
	reason      lord.Reason
	detail      string
}

// holder is what a node does with the epochs it is offered, as a pure machine: every call brings the moment and answers
// what to do. It holds one epoch at a time.
type holder struct {
	legion, node          string
	incarnation           uint64
	swept                 bool   // nothing of older boots is left on this machine
	firstLocalIncarnation uint64 // the first boot that ran on it: of a copy of a node, earlier ones may run on another
	endedEpoch            uint64 // epochs up to this one have ended here
	phase                 holderPhase
	epoch                 uint64
	timing                lord.Numbers

	renewing   bool
	seq        uint64           // last sent
	pending    []pendingRenewal // unanswered
	roundSeq   uint64           // first seq of the round
	roundAt    clock.Reading
	attempt    int
	sentAt     clock.Reading
	confirmed  uint64        // greatest seq confirmed
	leaseStart clock.Reading // its t_s: the lease ends at since + L

	workload       workloadPhase
	graceful       bool // stopping to plan: renewals go on
	killed         bool // for the deadline of since
	reason         lord.Reason
	undone         bool // everything was reaped and the hooks undone
	releaseSent    bool // a Release was sent, first at firstReleaseAt, last at released
	firstReleaseAt clock.Reading
	lastReleaseAt  clock.Reading

	staleEpoch     uint64 // epoch of an older boot that was released
	staleReleaseAt clock.Reading
}

type workloadPhase uint8

const (
	noWorkload workloadPhase = iota
	workloadStarting
	workloadUp
)

func newHolder(legion, node string, incarnation uint64, swept bool) *holder {
	return &holder{legion: legion, node: node, incarnation: incarnation, swept: swept}
}

// nodeIntent is what the node wants, whatever the table says.
type nodeIntent struct {
	decline bool // no offers, please
	quit    bool // and nothing that is held either
}

// step looks at the table and the clock.
func (h *holder) step(now clock.Reading, s lord.State, w nodeIntent) []holderAction {
	out := h.checkDeadlines(now, nil)
	out = h.followState(now, s, w, out)
	out = h.renew(now, out)
	return h.release(now, out)
}

// checkDeadlines comes before everything else in every call: an answer that arrives after the soft deadline passed does not
// bring the lordship back (R11).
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

// followState does what the table says.
func (h *holder) followState(now clock.Reading, s lord.State, w nodeIntent, out []holderAction) []holderAction {
	if h.phase == phaseIdle {
		return h.handleOffer(now, s, w, out)
	}
	ended := s.Epoch > h.epoch || s.Epoch == h.epoch && (s.Phase == lord.Vacant || s.Phase == lord.Revoked)
	switch {
	case ended:
		out = h.abortLostEpoch("the table ended it", out)
		if s.Epoch > h.epoch || s.Phase == lord.Vacant {
			h.closeIfStopped()
		}
		if h.phase == phaseIdle {
			return h.handleOffer(now, s, w, out)
		}
	case h.phase == phaseAccepting && w.decline:
		out = h.stopGracefully(lord.Declined, "declined", out)
	case h.phase == phaseLord && w.quit:
		out = h.stopGracefully(lord.Planned, "stopping", out)
	case h.phase != phaseStopping && s.Epoch == h.epoch && s.Phase == lord.Releasing:
		out = h.stopGracefully(lord.Planned, "handed over", out)
	}
	return out
}

// handleOffer takes an offer, or releases what an older boot of this node left behind.
func (h *holder) handleOffer(now clock.Reading, s lord.State, w nodeIntent, out []holderAction) []holderAction {
	if s.Phase == lord.Vacant || s.Holder != h.node || s.Epoch <= h.endedEpoch {
		return out
	}
	if s.Boot != h.incarnation {
		// Only boots before this one: their counter is smaller (R30, R31).
		if h.swept && s.Boot>>32 < h.incarnation>>32 && s.Boot>>32 >= h.firstLocalIncarnation && (h.staleEpoch != s.Epoch || now.Longest(h.staleReleaseAt) >= releaseRetry) {
			h.staleEpoch, h.staleReleaseAt = s.Epoch, now
			out = append(out, holderAction{kind: doRelease, epoch: s.Epoch, incarnation: s.Boot, reason: lord.Dead})
		}
		return out
	}
	if s.Phase != lord.Offered && s.Phase != lord.Held {
		return out
	}
	*h = holder{
		legion: h.legion, node: h.node, incarnation: h.incarnation, swept: h.swept, firstLocalIncarnation: h.firstLocalIncarnation, endedEpoch: h.endedEpoch,
		phase: phaseAccepting, epoch: s.Epoch, timing: s.Numbers, renewing: true,
	}
	if w.decline {
		return h.stopGracefully(lord.Declined, "declined", out)
	}
	return out
}

// stopGracefully begins an orderly stop: renewals go on until everything is down (R15).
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

// abort stops at once: what runs has until crash-grace, and never past D - K.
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

// abortLostEpoch is force for an epoch that the table has ended or revoked. A Release that comes to nothing is harmless.
func (h *holder) abortLostEpoch(detail string, out []holderAction) []holderAction {
	return h.abort(lord.Lost, detail, out)
}

// closeIfStopped forgets an epoch that the table shows ended, once nothing of it runs here.
func (h *holder) closeIfStopped() {
	if h.phase == phaseStopping && h.workload == noWorkload {
		h.closeEpoch()
	}
}

func (h *holder) closeEpoch() {
	h.endedEpoch = max(h.endedEpoch, h.epoch)
	h.phase, h.renewing, h.pending, h.confirmed = phaseIdle, false, nil, 0
}

// onWorkloadStarted tells that what the epoch runs is up, or could not be started.
func (h *holder) onWorkloadStarted(now clock.Reading, epoch uint64, ok bool) []holderAction {
	out := h.checkDeadlines(now, nil)
	if epoch != h.epoch || h.workload != workloadStarting {
		return out
	}
	if !ok {
		h.workload = noWorkload
		out = h.abort(lord.Failed, "the guardian did not start", out)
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

// onWorkloadStopping tells that the guardian began to end, for whatever reason. That is final (R20).
func (h *holder) onWorkloadStopping(now clock.Reading, epoch uint64) []holderAction {
	out := h.checkDeadlines(now, nil)
	if epoch != h.epoch || h.workload == noWorkload || h.phase == phaseStopping {
		return out
	}
	return h.abort(lord.Lost, "its guardian ended", out)
}

// onWorkloadDown tells that everything the epoch ran is reaped, and how it went.
func (h *holder) onWorkloadDown(now clock.Reading, epoch uint64, o Outcome) []holderAction {
	out := h.checkDeadlines(now, nil)
	if epoch != h.epoch || h.workload == noWorkload {
		return out
	}
	h.workload = noWorkload
	if h.phase == phaseLord {
		out = h.abort(lord.Lost, "its guardian ended", out)
	}
	if o.HookFailed {
		h.reason = lord.Failed
	}
	h.renewing, h.undone = false, o.Undone
	if !o.Undone {
		// Not safe to say that all is gone; the lease must run out (R16).
		h.graceful = false
		if !o.HookFailed {
			h.closeEpoch()
		}
		out = append(out, holderAction{kind: doAlarm, epoch: epoch, detail: "an unlord hook failed: the lease has to run out"})
	}
	return out
}

// awaitingExpiry says that a lord hook has failed and could not be undone. The lease has to run out first, but then the table has
// to hear of it: else this node would be granted again, and nobody else ever.
func (h *holder) awaitingExpiry() bool {
	return h.phase == phaseStopping && h.workload == noWorkload && !h.undone
}

// release says that all is gone, until the table has heard it.
func (h *holder) release(now clock.Reading, out []holderAction) []holderAction {
	if h.phase != phaseStopping || h.workload != noWorkload || h.awaitingExpiry() && now.Shortest(h.leaseStart) < h.timing.Lease {
		return out
	}
	if h.releaseSent && now.Longest(h.lastReleaseAt) < releaseRetry {
		return out
	}
	if !h.releaseSent {
		h.releaseSent, h.firstReleaseAt = true, now
	}
	h.lastReleaseAt = now
	return append(out, holderAction{kind: doRelease, epoch: h.epoch, incarnation: h.incarnation, reason: h.reason})
}

// onReleased tells what came of a Release: applied, or refused because the table had ended the epoch already.
func (h *holder) onReleased(epoch uint64) {
	if epoch == h.epoch && h.phase == phaseStopping && h.workload == noWorkload {
		h.closeEpoch()
	}
}

// busy says whether an epoch is still being ended here.
func (h *holder) busy() bool { return h.phase != phaseIdle && !h.awaitingExpiry() }

// releasePendingFor is for how long only the answer to a Release has been missing.
func (h *holder) releasePendingFor(now clock.Reading) time.Duration {
	if h.phase != phaseStopping || h.workload != noWorkload || !h.releaseSent {
		return 0
	}
	return now.Longest(h.firstReleaseAt)
}

// nextWakeup is how long nothing needs to be done, if nothing happens.
func (h *holder) nextWakeup(now clock.Reading, maxWait time.Duration) time.Duration {
	wait := maxWait
	sooner := func(d time.Duration) { wait = min(wait, max(d, 0)) }
	if h.renewing {
		if h.confirmed >= h.roundSeq {
			sooner(h.timing.Renew - now.Longest(h.roundAt))
		} else {
			sooner(h.retryInterval(now) - now.Longest(h.sentAt))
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
		sooner(releaseRetry - now.Longest(h.lastReleaseAt))
	}
	if h.awaitingExpiry() && !h.releaseSent { // the granter ends the epoch soon after, and would grant this node the next
		sooner(h.timing.Lease - now.Shortest(h.leaseStart))
	}
	return wait
}
