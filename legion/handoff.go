package legion

import (
	"slices"
	"time"

	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/internal/clock"
)

// keepPatience is how long Run goes on after its end was asked for, when things are to be kept and something is
// under way that only this program can finish. Renewals go on meanwhile.
const keepPatience = 2 * time.Second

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
func (l *Legion) Keep() { l.kept.Store(true) }

// Handoff is there once Run has ended after Keep. It has no epoch where that was not to be kept.
func (l *Legion) Handoff() *Handoff { return l.handoff.Load() }

// Busy says what is under way that only this program can finish; empty if nothing is.
func (v *View) Busy() string { return v.busy }

// busy is the same for this node now.
func (l *Legion) busy(now clock.Reading) string {
	if why := l.run.holder.unsettled(now); why != "" {
		return why
	}
	if l.hooks.busy() {
		return "a hook is running"
	}
	return ""
}

// leave makes the Handoff.
func (l *Legion) leave() {
	r, out := &l.run, l.run.holder.handoff()
	l.mu.Lock()
	defer l.mu.Unlock()
	out.Sequence, out.Stepped, out.SteppedAt, out.Joined = l.sealer.seq, l.stepped, l.steppedAt, r.joined
	for id := range r.present {
		out.Present = append(out.Present, id)
	}
	slices.Sort(out.Present)
	for _, n := range l.roll.news {
		out.Heard = append(out.Heard, Heard{n.heard, n.sealed})
	}
	slices.SortFunc(out.Heard, func(a, b Heard) int { return slices.Compare(a.Sealed, b.Sealed) })
	l.handoff.Store(out)
}

// learn takes in what an earlier program knew of the others, before Run.
func (l *Legion) learn(from *Handoff) {
	l.sealer.seq = from.Sequence
	l.stepped, l.steppedAt = from.Stepped, from.SteppedAt
	for _, h := range from.Heard {
		l.roll.merge(h.Sealed, h.At) // what cannot be opened any more comes from nobody who counts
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
	todo := r.holder.resume(now, from)
	if from.Epoch != 0 {
		if r.ward = l.deps.Ward; r.ward == nil {
			r.ward = newEmptyWard()
		}
		ward := r.ward
		r.wg.Go(func() { l.attend(from.Epoch, ward) })
		l.rule(from.Epoch)
		l.log.Info("lordship goes on", "epoch", from.Epoch, "valid_for", max(r.holder.lease().valid(now), 0))
	}
	if from.Epoch != 0 && l.deps.Retire && r.holder.phase == ruling {
		todo = r.holder.plan(lord.Planned, "what it runs has changed", todo)
	}
	l.hold(todo)
	if r.holder.phase == ruling {
		r.gapFrom = &from.Since
	}
}

// handoff is what the next program has to know of the epochs. One that is not settled ends with this program.
func (h *holder) handoff() *Handoff {
	if h.phase == ruling && h.ward == wardUp {
		return &Handoff{Over: h.over, Epoch: h.epoch, Numbers: h.numbers, Seq: h.seq, Since: h.since}
	}
	return &Handoff{Over: max(h.over, h.epoch)}
}

// resume goes on with the epoch in which this boot ruled in its earlier program: the lease counts from the
// renewal that was confirmed last, and the next one is due at once.
func (h *holder) resume(now clock.Reading, from *Handoff) []action {
	h.over = from.Over
	if from.Epoch == 0 {
		return nil
	}
	h.phase, h.epoch, h.numbers, h.ward = ruling, from.Epoch, from.Numbers, wardUp
	// Answers to what the earlier program sent come to nobody, so all of it counts as answered.
	h.renewing, h.seq, h.confirmed, h.since = true, from.Seq, from.Seq, from.Since
	return h.deadlines(now, []action{{do: doExtend, epoch: h.epoch, since: h.since}})
}

// unsettled says what only this program can finish; empty if another could go on from here.
func (h *holder) unsettled(now clock.Reading) string {
	switch {
	case !h.busy():
		return ""
	case h.phase == stopping:
		return "lordship is being given up"
	case h.phase != ruling || h.ward != wardUp:
		return "lordship is just beginning"
	case h.left(now) < h.numbers.Lease-2*h.numbers.Renew:
		return "the lease is not being renewed as it should"
	}
	return ""
}
