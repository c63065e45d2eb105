package legion

import (
	"slices"
	"time"

	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/internal/clock"
)

// handoffTimeout is how long Run goes on after its end was asked for, when things are to be kept and something is
// under way that only this program can finish. Renewals go on meanwhile.
const handoffTimeout = 2 * time.Second

// Handoff is what a legion leaves to the program that goes on as the same boot (R29).
type Handoff struct {
	Sequence  uint64        `json:"Sequence"` // of the last announcement: others take only greater ones
	Over      uint64        `json:"Over"`     // epochs up to this one have ended here, whatever the table says
	Epoch     uint64        `json:"Epoch"`    // that this node rules in; 0: it does not rule
	Numbers   lord.Numbers  `json:"Numbers"`  // of that epoch
	Seq       uint64        `json:"Seq"`      // of the last renewal
	Since     clock.Reading `json:"Since"`    // the lease ends at Since + Numbers.Lease
	Stepped   bool          `json:"Stepped"`  // stepped down, at SteppedAt
	SteppedAt clock.Reading `json:"SteppedAt"`
	Joined    bool          `json:"Joined"`  // the join hooks were run
	Present   []string      `json:"Present"` // members whose node-joined hooks were run
	Heard     []Heard       `json:"Heard"`   // the last word of each other node
}

// Heard is an announcement as it came.
type Heard struct {
	At     clock.Reading `json:"At"`
	Sealed []byte        `json:"Sealed"`
}

// Keep makes the end of Run leave all as it is for another program: it releases nothing and says no farewell, and
// Handoff tells what that program has to know. What is under way is finished first; if that takes more than two
// seconds, Run ends as ever.
func (l *Legion) Keep() { l.handoffRequested.Store(true) }

// Handoff is there once Run has ended after Keep. It has no epoch where that was not to be kept.
func (l *Legion) Handoff() *Handoff { return l.handoff.Load() }

// Busy says what is under way that only this program can finish; empty if nothing is.
func (v *View) Busy() string { return v.handoffBlocker }

// handoffBlocker is the same for this node now.
func (l *Legion) handoffBlocker(now clock.Reading) string {
	if reason := l.run.holder.handoffBlocker(now); reason != "" {
		return reason
	}
	if l.hooks.busy() {
		return "a hook is running"
	}
	return ""
}

// saveHandoff makes the Handoff.
func (l *Legion) saveHandoff() {
	r, out := &l.run, l.run.holder.handoff()
	l.mu.Lock()
	defer l.mu.Unlock()
	out.Sequence, out.Stepped, out.SteppedAt, out.Joined = l.sealer.seq, l.steppedDown, l.steppedDownAt, r.joined
	for id := range r.present {
		out.Present = append(out.Present, id)
	}
	slices.Sort(out.Present)
	for _, n := range l.memberSet.latest {
		out.Heard = append(out.Heard, Heard{n.receivedAt, n.sealed})
	}
	slices.SortFunc(out.Heard, func(a, b Heard) int { return slices.Compare(a.Sealed, b.Sealed) })
	l.handoff.Store(out)
}

// restoreMembers takes in what an earlier program knew of the others, before Run.
func (l *Legion) restoreMembers(from *Handoff) {
	l.sealer.seq = from.Sequence
	l.steppedDown, l.steppedDownAt = from.Stepped, from.SteppedAt
	for _, h := range from.Heard {
		l.memberSet.merge(h.Sealed, h.At) // what cannot be opened any more comes from nobody who counts
	}
}

// resume goes on where an earlier program of this boot has left.
func (l *Legion) resume(from *Handoff) {
	r := &l.run
	r.joined = from.Joined
	for _, id := range from.Present {
		r.present[id] = "" // the next turn knows the name
	}
	now := l.deps.Clock.Now()
	actions := r.holder.resume(now, from)
	if from.Epoch != 0 {
		if r.workload = l.deps.Ward; r.workload == nil {
			r.workload = newNoopWorkload()
		}
		workload := r.workload
		r.wg.Go(func() { l.watchWorkload(from.Epoch, workload) })
		l.startLordContext(from.Epoch)
		l.log.Info("lordship goes on", "epoch", from.Epoch, "valid_for", max(r.holder.lease().validFor(now), 0))
	}
	if from.Epoch != 0 && l.deps.Retire && r.holder.phase == phaseLord {
		actions = r.holder.stopGracefully(lord.Planned, "what it runs has changed", actions)
	}
	l.executeActions(actions)
	if r.holder.phase == phaseLord {
		r.renewalGapStart = &from.Since
	}
}

// handoff is what the next program has to know of the epochs. One that is not settled ends with this program.
func (h *holder) handoff() *Handoff {
	if h.phase == phaseLord && h.workload == workloadUp {
		return &Handoff{Over: h.endedEpoch, Epoch: h.epoch, Numbers: h.timing, Seq: h.seq, Since: h.leaseStart}
	}
	return &Handoff{Over: max(h.endedEpoch, h.epoch)}
}

// resume goes on with the epoch in which this boot ruled in its earlier program: the lease counts from the
// renewal that was confirmed last, and the next one is due at once.
func (h *holder) resume(now clock.Reading, from *Handoff) []holderAction {
	h.endedEpoch = from.Over
	if from.Epoch == 0 {
		return nil
	}
	h.phase, h.epoch, h.timing, h.workload = phaseLord, from.Epoch, from.Numbers, workloadUp
	// Answers to what the earlier program sent come to nobody, so all of it counts as answered.
	h.renewing, h.seq, h.confirmed, h.leaseStart = true, from.Seq, from.Seq, from.Since
	return h.checkDeadlines(now, []holderAction{{kind: doExtend, epoch: h.epoch, leaseStart: h.leaseStart}})
}

// handoffBlocker says what only this program can finish; empty if another could go on from here.
func (h *holder) handoffBlocker(now clock.Reading) string {
	switch {
	case !h.busy():
		return ""
	case h.phase == phaseStopping:
		return "lordship is being given up"
	case h.phase != phaseLord || h.workload != workloadUp:
		return "lordship is just beginning"
	case h.leaseLeft(now) < h.timing.Lease-2*h.timing.Renew:
		return "the lease is not being renewed as it should"
	}
	return ""
}
