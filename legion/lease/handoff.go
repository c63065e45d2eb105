package lease

import (
	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/internal/sys/clock"
)

// Handoff is the state that a Holder passes to the new binary in an in-place upgrade (R29).
type Handoff struct {
	EndedEpoch uint64 // the holder is done with epochs up to this one
	Epoch      uint64 // epoch in which the holder is lord; 0 if it is not lord
	Timing     lord.LeaseTiming
	RenewSeq   uint64 // sequence number of the last renewal sent
	LeaseStart clock.Reading
}

// Handoff returns the holder's state for the new binary in an upgrade. An epoch that is still starting or stopping is
// not handed off and ends with this binary.
func (h *Holder) Handoff() Handoff {
	if h.phase == Lord && h.workload == workloadUp {
		return Handoff{EndedEpoch: h.endedEpoch, Epoch: h.epoch, Timing: h.timing, RenewSeq: h.seq, LeaseStart: h.leaseStart}
	}
	return Handoff{EndedEpoch: max(h.endedEpoch, h.epoch)}
}

// Resume continues the epoch in which this node was lord before an upgrade. The lease counts from the last confirmed
// renewal, and the next renewal is due immediately.
func (h *Holder) Resume(now clock.Reading, from Handoff) []Action {
	h.endedEpoch = from.EndedEpoch
	if from.Epoch == 0 {
		return nil
	}

	h.phase = Lord
	h.epoch = from.Epoch
	h.timing = from.Timing
	h.workload = workloadUp

	// Replies to the previous binary's renewals are lost, so treat none of them as pending.
	h.renewing = true
	h.seq = from.RenewSeq
	h.confirmed = from.RenewSeq
	h.leaseStart = from.LeaseStart
	return h.CheckDeadlines(now, []Action{{Kind: DoExtend, Epoch: h.epoch, LeaseStart: h.leaseStart}})
}

// HandoffBlocker returns why the holder's state cannot be handed to a new binary now, or "" if it can.
func (h *Holder) HandoffBlocker(now clock.Reading) string {
	switch {
	case !h.Busy():
		return ""
	case h.ReleasePendingFor(now) > ReleaseWait: // there is no quorum; the lease is left to expire
		return ""
	case h.phase == Stopping:
		return "the lord is releasing its lease"
	case h.phase != Lord || h.workload != workloadUp:
		return "the lord is still starting"
	case h.leaseLeft(now) < h.timing.Lease-2*h.timing.Renew:
		return "lease renewals are late"
	}
	return ""
}
