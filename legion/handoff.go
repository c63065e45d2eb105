package legion

import (
	"slices"
	"time"

	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/internal/sys/clock"
	"github.com/cohortd/cohort/legion/lease"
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
	Unlord        lord.UnlordResult      `json:"unlord,omitzero"`         // may not be committed yet
	Losses        map[string]Losses      `json:"losses,omitempty"`        // by node ID
	DrainWait     DrainWait              `json:"drain_wait,omitzero"`
	Bar           *Bar                   `json:"bar,omitempty"`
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

// Holder returns the ID of the lord and its epoch. ok is false if there is no lord, or if it has begun to hand over. After
// a reload, the previous binary's lord applies until the first view has been published.
func (l *Legion) Holder() (id string, epoch uint64, ok bool) {
	v := l.View()
	if from := l.deps.Resume; from != nil && from.Lord != nil {
		known := from.Lord
		behind := v.Epoch < known.Epoch || (v.Epoch == known.Epoch && v.Phase == lord.Offered)
		if behind {
			return known.ID, known.Epoch, known.ID != ""
		}
	}
	return v.Lord, v.Epoch, v.Phase == lord.Held
}

// HandoffBlocker describes the work in progress that prevents an in-place upgrade. It returns "" if there is none.
func (v *View) HandoffBlocker() string { return v.handoffBlocker }

// handoffBlocker computes the current value of View.HandoffBlocker.
func (l *Legion) handoffBlocker(now clock.Reading) string {
	if reason := l.run.holder.HandoffBlocker(now); reason != "" {
		if l.deps.State(l.cfg.Name).Blocked() {
			return ErrBlocked.Error()
		}
		return reason
	}
	if l.hooks.busy() {
		return "a hook is running"
	}
	return ""
}

// saveHandoff builds and stores the state that is passed to the new binary in an upgrade.
func (l *Legion) saveHandoff() {
	r := &l.run
	h := l.run.holder.Handoff()
	out := &Handoff{EndedEpoch: h.EndedEpoch, Epoch: h.Epoch, Timing: h.Timing, RenewSeq: h.RenewSeq, LeaseStart: h.LeaseStart}
	l.mu.Lock()
	defer l.mu.Unlock()
	out.AnnounceSeq = l.sealer.seq
	out.SteppedDown = l.steppedDown
	out.SteppedDownAt = l.steppedDownAt
	out.DrainWait = l.drainWait
	out.Bar = new(r.bar)
	out.Joined = r.joined
	if k := r.standing; k.timed.Active {
		out.HoldDown = &TimedHoldDown{Count: k.timed.Count, Epoch: k.timed.Epoch, Since: k.since}
	}

	out.ExternalLord = r.externalLord
	out.Unlord = r.standing.unlord
	out.Lord = r.changes.known
	out.Losses = r.granter.losses.export()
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
	l.steppedDown = from.SteppedDown
	l.steppedDownAt = from.SteppedDownAt
	l.drainWait = from.DrainWait
	for _, h := range from.Announcements {
		l.memberSet.merge(h.Sealed, h.At) // skips announcements that the current secrets cannot open
	}
}

// resume continues the lease and the workload that the previous binary handed off in an upgrade.
func (l *Legion) resume(from *Handoff) {
	r := &l.run
	r.joined = from.Joined
	r.standing.unlord = from.Unlord
	l.resumeBar(from.Bar)
	if h := from.HoldDown; h != nil {
		r.standing.timed = lord.HoldDown{Count: h.Count, Epoch: h.Epoch, Active: true}
		r.standing.since = h.Since
	}

	for _, id := range from.Present {
		r.present[id] = "" // the next reconcile fills in the name
	}

	now := l.deps.Clock.Now()
	r.changes.known = from.Lord
	r.externalLord = from.ExternalLord
	r.granter.losses.resume(now, from.Losses)

	// The lease still counts from the previous binary's last confirmed renewal, so an upgrade never extends it (R29).
	actions := r.holder.Resume(now, lease.Handoff{
		EndedEpoch: from.EndedEpoch, Epoch: from.Epoch, Timing: from.Timing, RenewSeq: from.RenewSeq, LeaseStart: from.LeaseStart,
	})
	if from.Epoch != 0 {
		r.workload = l.deps.Workload
		if r.workload == nil {
			r.workload = newNoopWorkload()
		}
		workload := r.workload
		r.wg.Go(func() { l.watchWorkload(from.Epoch, workload) })
		l.startLordContext(from.Epoch)
		l.log.Info("still lord after upgrade", "epoch", from.Epoch, "valid_for", max(r.holder.Snapshot().ValidFor(now), 0))
	}
	if from.Epoch != 0 && l.deps.WorkloadChanged && r.holder.Phase() == lease.Lord {
		actions = r.holder.StopGracefully(lord.Planned, detailReconfigured, actions)
		r.standing.reconfigured = from.Epoch
	}

	l.executeActions(actions)
	if r.holder.Phase() == lease.Lord {
		r.renewalGapStart = &from.LeaseStart
	}
}
