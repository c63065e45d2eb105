package legion

import (
	"time"

	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/cachefsm/op"
	"github.com/cohortd/cohort/internal/clock"
)

// pendingRenewal is one renewal under way.
type pendingRenewal struct {
	seq uint64
	at  clock.Reading // t_s
}

// leaseLeft is how long the lease still lasts, on the faster clock (R5).
func (h *holder) leaseLeft(now clock.Reading) time.Duration {
	return h.timing.Lease - now.Longest(h.leaseStart)
}

// lease is what IsLord computes from (R10).
type lease struct {
	epoch  uint64
	start  clock.Reading
	timing lord.Numbers
}

// validFor says how long the lordship still counts; zero or less is not at all.
func (l *lease) validFor(now clock.Reading) time.Duration {
	if l == nil {
		return 0
	}
	return l.timing.Lease - l.timing.Soft - now.Longest(l.start)
}

// lease is nil unless this node rules.
func (h *holder) lease() *lease {
	if h.phase != phaseLord {
		return nil
	}
	return &lease{h.epoch, h.leaseStart, h.timing}
}

// renew sends a renewal when one is due: once a round, and again while it is unanswered, each with its own t_s.
func (h *holder) renew(now clock.Reading, out []holderAction) []holderAction {
	if !h.renewing {
		return out
	}
	answered := h.roundSeq > 0 && h.confirmed >= h.roundSeq
	switch {
	case h.roundSeq == 0, answered && now.Longest(h.roundAt) >= h.timing.Renew:
		h.roundSeq, h.roundAt, h.attempt = h.seq+1, now, 0
	case !answered && now.Longest(h.sentAt) >= h.retryInterval(now):
		h.attempt++
	default:
		return out
	}
	h.seq++
	h.sentAt = now
	for len(h.pending) > 0 && now.Longest(h.pending[0].at) >= h.timing.Lease {
		h.pending = h.pending[1:] // its answer could not help any more
	}
	h.pending = append(h.pending, pendingRenewal{h.seq, now})
	return append(out, holderAction{kind: doRenew, epoch: h.epoch, incarnation: h.incarnation, seq: h.seq, attempt: h.attempt})
}

// retryInterval is how soon an unanswered renewal is repeated. When nobody has answered for a whole lease there is no hurry.
func (h *holder) retryInterval(now clock.Reading) time.Duration {
	if now.Longest(h.roundAt) >= h.timing.Lease {
		return h.timing.Renew
	}
	return h.timing.Retry
}

// onRenewalReply takes what came of one renewal. Only for this request's own t_s does it count (R8).
func (h *holder) onRenewalReply(now clock.Reading, epoch, seq uint64, code op.Code) []holderAction {
	out := h.checkDeadlines(now, nil)
	if epoch != h.epoch || h.phase == phaseIdle {
		return out
	}
	var at clock.Reading
	known := false
	for i, r := range h.pending {
		if r.seq == seq {
			at, known = r.at, true
			h.pending = append(h.pending[:i:i], h.pending[i+1:]...)
			break
		}
	}
	if code == op.Refused {
		// For good, whichever renewal it was: an epoch that ended never comes back (R14).
		return h.abortLostEpoch("a renewal was refused", out)
	}
	if code != op.OK || !known || seq <= h.confirmed || !h.renewing {
		return out
	}
	h.confirmed, h.leaseStart, h.killed = seq, at, false
	if h.workload == workloadUp {
		out = append(out, holderAction{kind: doExtend, epoch: h.epoch, leaseStart: at})
	}
	if h.phase == phaseAccepting && h.leaseLeft(now) >= h.timing.Soft+acceptMargin {
		h.phase, h.workload = phaseLord, workloadStarting
		out = append(out, holderAction{kind: doBecomeLord, epoch: h.epoch}, holderAction{kind: doStart, epoch: h.epoch, leaseStart: at})
	}
	return out
}
