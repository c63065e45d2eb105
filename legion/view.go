package legion

import (
	"slices"
	"sync/atomic"
	"time"

	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/internal/sys/clock"
	"github.com/cohortd/cohort/legion/lease"
)

// View is an immutable snapshot of a legion's membership and lease as seen by one node.
type View struct {
	Legion  string
	Self    string
	Members []Member // all nodes that have announced themselves, including this one, sorted by ID
	Best    string   // ID of the eligible member that ranks first
	Votes   int      // number of live members that vote for Best
	Quorum  int
	Phase   lord.Phase
	Lord    string    // ID of the lease holder; empty while the lease is vacant or only offered
	Epoch   uint64    // epoch of the latest grant
	Scroll  string    // the lord's scroll
	Gate    GateState // zero without a Gate

	UnlordFailures map[string]lord.UnlordResult // by node ID, until a retry succeeds or an operator clears them
	Blocked        bool                         // Lord has stopped, but keeps the lease because of its entry in UnlordFailures
	Stopping       bool                         // this node's daemons or unlord hooks of an epoch that is ending are still running
	Ended          bool                         // this node still holds the lease of Epoch, but has stopped being lord

	suspendedFor           map[string]time.Duration // by node ID
	lastFailure            string                   // see lord.State
	lastHolder             string                   // ID of the node of the latest grant
	successor              string                   // best candidate other than this node
	wouldFailOver          bool
	hasBar                 bool // this node is barred, even if a step-down has waived that
	preemptionPostponed    bool // Best would replace Lord, but a cron job is running
	needsExternalSuccessor bool
	lease                  *lease.Snapshot
	handoffBlocker         string
}

// Quorate reports whether the best candidate has at least Quorum votes.
func (v *View) Quorate() bool { return v.Best != "" && v.Votes >= v.Quorum }

// Member returns the member with the given ID.
func (v *View) Member(id string) (Member, bool) { return findMember(v.Members, id) }

// Hash returns a digest of the live members, comparable with the ViewHash that other members announce.
func (v *View) Hash() uint64 { return be64(viewHash(v.Members)) }

// ValidFor returns how long after now this node remains lord under the lease in this view, or zero if it is not lord.
// Later renewals appear only in later views.
func (v *View) ValidFor(now clock.Reading) time.Duration { return max(v.lease.ValidFor(now), 0) }

func (v *View) equivalent(o *View) bool {
	return v.Best == o.Best && v.Votes == o.Votes && v.Quorum == o.Quorum && v.Phase == o.Phase && v.Lord == o.Lord && v.Epoch == o.Epoch &&
		v.Scroll == o.Scroll && v.successor == o.successor && v.handoffBlocker == o.handoffBlocker && (v.lease == nil) == (o.lease == nil) &&
		v.Blocked == o.Blocked && v.Ended == o.Ended &&
		v.Gate.equivalent(o.Gate) && slices.EqualFunc(v.Members, o.Members, func(a, b Member) bool {
		a.LastSeen = clock.Reading{}
		b.LastSeen = clock.Reading{}
		return a == b
	})
}

// publishView stores a new View, logs a change of lord, queues membership hooks and wakes the callers that wait on
// Changed.
func (l *Legion) publishView(now clock.Reading, s lord.State, members []Member) {
	g := l.run.granter
	v := &View{
		Legion: l.cfg.Name, Self: l.deps.ID, Members: members, Best: g.best, Votes: g.votes, Quorum: g.quorum,
		Phase: s.Phase, Epoch: s.Epoch, lease: l.lease.Load(), handoffBlocker: l.handoffBlocker(now), Gate: l.run.gate,
		UnlordFailures: l.unlordFailures(s), Blocked: s.Blocked(),
		suspendedFor: g.suspendedFor(now), lastFailure: s.LastFailure, lastHolder: s.Holder,
		Stopping: l.run.holder.Phase() == lease.Stopping && l.run.holder.HasWorkload() && !s.Blocked(),
	}
	if s.Phase != lord.Vacant && s.Phase != lord.Offered {
		v.Lord = s.Holder
		v.Ended = s.Holder == l.deps.ID && l.run.holder.HasEnded(s.Epoch)
		if m, ok := findMember(members, s.Holder); ok {
			v.Scroll = m.Scroll
		}
	}
	if m, ok := v.ExternalLord(); ok {
		v.Scroll = m.Scroll
	}

	others := slices.DeleteFunc(slices.Clone(members), func(m Member) bool { return m.ID == l.deps.ID })
	v.successor, _ = elect(g.legion, others, "", g.excluded)
	hasSuccessor := g.healthySuccessor(l.deps.ID) != ""
	v.needsExternalSuccessor = !hasSuccessor && v.Gate.HasCandidate()
	self, _ := v.Member(l.deps.ID)
	mayFailOver := !l.cfg.NoFailover && !self.Health.HasRoleCheck
	v.wouldFailOver = mayFailOver && s.Holder == l.deps.ID && (hasSuccessor || v.Gate.hasFitCandidate())
	v.hasBar = l.run.bar.Barred
	v.preemptionPostponed = g.postponesPreemption(now, s)
	old := l.view.Swap(v)
	l.reportLord(s, v)
	l.reportExternalLord(v)
	l.logStanding(old, v)
	l.runNodeHooks(v)
	if !v.equivalent(old) {
		l.mu.Lock()
		close(l.changed)
		l.changed = make(chan struct{})
		l.mu.Unlock()
	}
}

// runNodeHooks queues the node-joined and node-left hooks for membership changes, and the join hooks when the quorum is
// first reached.
func (l *Legion) runNodeHooks(v *View) {
	r := &l.run
	present := map[string]string{}
	for _, m := range v.Members {
		if m.live() && m.ID != l.deps.ID {
			present[m.ID] = m.Name
		}
	}

	// There are no votes while required checks exclude every candidate, and a join hook may be what makes them pass.
	_, awaitsCheck := v.AwaitedMember()
	quorate := v.Quorate() || (awaitsCheck && r.granter.hasQuorum())
	if !r.joined && ((l.deps.Gate == nil && quorate) || v.Gate.Quorate) {
		r.joined = true
		l.queueHooks("join", l.cfg.Join)
	}

	for _, m := range v.Members {
		_, now := present[m.ID]
		if _, before := r.present[m.ID]; now && !before {
			l.queueHooks("node-joined", l.cfg.NodeJoined, "COHORT_MEMBER="+m.ID, "COHORT_MEMBER_NAME="+m.Name)
		}
	}

	for _, m := range v.Gate.Members {
		present[m.ID] = m.Name
		if _, before := r.present[m.ID]; !before {
			l.queueHooks("node-joined", l.cfg.NodeJoined, "COHORT_MEMBER="+m.ID, "COHORT_MEMBER_NAME="+m.Name)
		}
	}

	for id, name := range r.present { // a member that announced its departure is no longer in v.Members
		if _, now := present[id]; !now {
			if name == "" { // the entry came from an upgrade handoff, which has no names
				m, _ := findMember(v.Members, id)
				name = m.Name
			}
			l.queueHooks("node-left", l.cfg.NodeLeft, "COHORT_MEMBER="+id, "COHORT_MEMBER_NAME="+name)
		}
	}
	r.present = present
}

func (l *Legion) queueHooks(kind string, commands []string, env ...string) {
	l.hooks.add(hookJob{kind, commands, append(env, "COHORT_LEGION="+l.cfg.Name, "COHORT_NODE="+l.deps.Name, "COHORT_HOOK="+kind)})
}

func (l *Legion) hookFailed(kind string, err error) { // omits the command, which may contain a password
	l.stats.hooksFailed.Add(1)
	l.log.Warn("hook failed", "hook", kind, "err", err)
}

type counters struct {
	announced, received, renewals, renewalsUnanswered, gained, lost, changes, alarms, hooksFailed atomic.Uint64
	grants, expires, handovers, revokes                                                           atomic.Uint64
}

// Stats holds a legion's event counters since this binary started.
type Stats struct {
	Announced, Received          uint64 // announcements sent, and accepted from other nodes
	Rejected                     RejectCounts
	Renewals, RenewalsUnanswered uint64
	Gained, Lost                 uint64 // times this node became lord, and stopped being lord
	LordChanges                  uint64 // as observed by this node
	Alarms                       uint64 // times this node did not stop cleanly as lord
	HooksFailed                  uint64 // node hooks only, not lord or unlord hooks
	Grants, Expires              uint64 // commands that this node proposed and that were applied
	Handovers, Revokes           uint64
}

// Stats returns the current counters.
func (l *Legion) Stats() Stats {
	c := &l.stats
	l.mu.Lock()
	refused := l.memberSet.rejected
	l.mu.Unlock()
	return Stats{
		Announced: c.announced.Load(), Received: c.received.Load(), Rejected: refused,
		Renewals: c.renewals.Load(), RenewalsUnanswered: c.renewalsUnanswered.Load(),
		Gained: c.gained.Load(), Lost: c.lost.Load(), LordChanges: c.changes.Load(), Alarms: c.alarms.Load(),
		HooksFailed: c.hooksFailed.Load(), Grants: c.grants.Load(), Expires: c.expires.Load(),
		Handovers: c.handovers.Load(), Revokes: c.revokes.Load(),
	}
}
