package legion

import (
	"slices"
	"time"

	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/internal/sys/clock"
)

// handoffTimeout is how long Run waits, after PrepareHandoff and the cancellation of its context, for work that cannot
// be handed to a new binary. Lease renewals continue during the wait.
const handoffTimeout = 2 * time.Second

// Handoff is the state that a legion passes to the new binary in an in-place upgrade. The new binary continues as the
// same incarnation (R29).
type Handoff struct {
	AnnounceSeq   uint64                 `json:"announce_seq"` // of the last announcement; peers accept only higher numbers
	EndedEpoch    uint64                 `json:"ended_epoch"`  // this node is done with epochs up to this one, whatever the replicated state shows
	Epoch         uint64                 `json:"epoch"`        // epoch in which this node is lord; 0 if it is not lord
	Timing        lord.LeaseTiming       `json:"timing"`       // lease timing of Epoch
	RenewSeq      uint64                 `json:"renew_seq"`    // sequence number of the last renewal sent
	LeaseStart    clock.Reading          `json:"lease_start"`  // the lease expires Timing.Lease after this time
	SteppedDown   bool                   `json:"stepped_down"` // the node stepped down at SteppedDownAt
	SteppedDownAt clock.Reading          `json:"stepped_down_at"`
	Joined        bool                   `json:"joined"`                  // the join hooks have run
	Present       []string               `json:"present"`                 // IDs of the members whose node-joined hooks have run
	Announcements []ReceivedAnnouncement `json:"announcements"`           // latest announcement of each other node
	HoldDown      *TimedHoldDown         `json:"hold_down,omitempty"`     // the latest hold-down, if any
	Lord          *KnownLord             `json:"lord,omitempty"`          // the lord that was last logged
	ExternalLord  string                 `json:"external_lord,omitempty"` // ID of the external lord that was last logged
	Losses        map[string]Losses      `json:"losses,omitempty"`        // by node ID
}

// TimedHoldDown identifies a hold-down of this node and the time from which it counts.
type TimedHoldDown struct {
	Count uint64        `json:"count"`
	Epoch uint64        `json:"epoch"`
	Since clock.Reading `json:"since"`
}

// ReceivedAnnouncement is a sealed announcement with the time at which this node received it.
type ReceivedAnnouncement struct {
	At     clock.Reading `json:"at"`
	Sealed []byte        `json:"sealed"`
}

// PrepareHandoff makes Run keep the lease and the workload when it returns, for an in-place upgrade. Run then releases
// nothing, does not announce that the node is leaving, and saves its state for [Legion.Handoff]. It first waits for
// work that cannot be handed off; if that takes more than two seconds, it shuts down normally.
func (l *Legion) PrepareHandoff() { l.handoffRequested.Store(true) }

// Handoff returns the state for the new binary. It is nil until Run has returned after PrepareHandoff. Its Epoch is 0
// if the node was not lord or could not keep the lease.
func (l *Legion) Handoff() *Handoff { return l.handoff.Load() }

// HandoffBlocker describes the work in progress that prevents an in-place upgrade. It returns "" if there is none.
func (v *View) HandoffBlocker() string { return v.handoffBlocker }

// handoffBlocker computes the current value of View.HandoffBlocker.
func (l *Legion) handoffBlocker(now clock.Reading) string {
	if reason := l.run.holder.handoffBlocker(now); reason != "" {
		return reason
	}
	if l.hooks.busy() {
		return "a hook is running"
	}
	return ""
}

// saveHandoff builds and stores the state that is passed to the new binary in an upgrade.
func (l *Legion) saveHandoff() {
	r, out := &l.run, l.run.holder.handoff()
	l.mu.Lock()
	defer l.mu.Unlock()
	out.AnnounceSeq, out.SteppedDown, out.SteppedDownAt, out.Joined = l.sealer.seq, l.steppedDown, l.steppedDownAt, r.joined
	if k := r.standing; k.timed.Active {
		out.HoldDown = &TimedHoldDown{Count: k.timed.Count, Epoch: k.timed.Epoch, Since: k.since}
	}
	out.ExternalLord = r.externalLord
	out.Lord, out.Losses = r.changes.known, r.granter.losses.export()
	for id := range r.present {
		out.Present = append(out.Present, id)
	}
	slices.Sort(out.Present)
	for _, n := range l.memberSet.latest {
		out.Announcements = append(out.Announcements, ReceivedAnnouncement{n.receivedAt, n.sealed})
	}
	slices.SortFunc(out.Announcements, func(a, b ReceivedAnnouncement) int { return slices.Compare(a.Sealed, b.Sealed) })
	l.handoff.Store(out)
}

// restoreMembers loads the announcement state that the previous binary saved. It is called before Run.
func (l *Legion) restoreMembers(from *Handoff) {
	l.sealer.seq = from.AnnounceSeq
	l.steppedDown, l.steppedDownAt = from.SteppedDown, from.SteppedDownAt
	for _, h := range from.Announcements {
		l.memberSet.merge(h.Sealed, h.At) // skips announcements that the current secrets cannot open
	}
}

// resume continues the lease and the workload that the previous binary handed off in an upgrade.
func (l *Legion) resume(from *Handoff) {
	r := &l.run
	r.joined = from.Joined
	if h := from.HoldDown; h != nil {
		r.standing.timed, r.standing.since = lord.HoldDown{Count: h.Count, Epoch: h.Epoch, Active: true}, h.Since
	}
	for _, id := range from.Present {
		r.present[id] = "" // the next reconcile fills in the name
	}
	now := l.deps.Clock.Now()
	r.changes.known, r.externalLord = from.Lord, from.ExternalLord
	r.granter.losses.resume(now, from.Losses)
	actions := r.holder.resume(now, from)
	if from.Epoch != 0 {
		if r.workload = l.deps.Workload; r.workload == nil {
			r.workload = newNoopWorkload()
		}
		workload := r.workload
		r.wg.Go(func() { l.watchWorkload(from.Epoch, workload) })
		l.startLordContext(from.Epoch)
		l.log.Info("still lord after upgrade", "epoch", from.Epoch, "valid_for", max(r.holder.lease().validFor(now), 0))
	}
	if from.Epoch != 0 && l.deps.WorkloadChanged && r.holder.phase == phaseLord {
		actions = r.holder.stopGracefully(lord.Planned, detailReconfigured, actions)
	}
	l.executeActions(actions)
	if r.holder.phase == phaseLord {
		r.renewalGapStart = &from.LeaseStart
	}
}

// handoff returns the holder's state for the new binary in an upgrade. An epoch that is still starting or stopping is
// not handed off and ends with this binary.
func (h *holder) handoff() *Handoff {
	if h.phase == phaseLord && h.workload == workloadUp {
		return &Handoff{EndedEpoch: h.endedEpoch, Epoch: h.epoch, Timing: h.timing, RenewSeq: h.seq, LeaseStart: h.leaseStart}
	}
	return &Handoff{EndedEpoch: max(h.endedEpoch, h.epoch)}
}

// resume continues the epoch in which this node was lord before an upgrade. The lease counts from the last confirmed
// renewal, and the next renewal is due immediately.
func (h *holder) resume(now clock.Reading, from *Handoff) []holderAction {
	h.endedEpoch = from.EndedEpoch
	if from.Epoch == 0 {
		return nil
	}
	h.phase, h.epoch, h.timing, h.workload = phaseLord, from.Epoch, from.Timing, workloadUp
	// Replies to the previous binary's renewals are lost, so treat none of them as pending.
	h.renewing, h.seq, h.confirmed, h.leaseStart = true, from.RenewSeq, from.RenewSeq, from.LeaseStart
	return h.checkDeadlines(now, []holderAction{{kind: doExtend, epoch: h.epoch, leaseStart: h.leaseStart}})
}

// handoffBlocker returns why the holder's state cannot be handed to a new binary now, or "" if it can.
func (h *holder) handoffBlocker(now clock.Reading) string {
	switch {
	case !h.busy():
		return ""
	case h.releasePendingFor(now) > shutdownReleaseTimeout: // there is no quorum; the lease is left to expire
		return ""
	case h.phase == phaseStopping:
		return "the lord is releasing its lease"
	case h.phase != phaseLord || h.workload != workloadUp:
		return "the lord is still starting"
	case h.leaseLeft(now) < h.timing.Lease-2*h.timing.Renew:
		return "lease renewals are late"
	}
	return ""
}
