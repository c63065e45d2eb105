package legion

import (
	"slices"
	"time"

	"github.com/cohortd/cohort/cachefsm/history"
	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/internal/sys/clock"
	"github.com/cohortd/cohort/legion/lease"
)

// grantPolicy holds the configuration settings that the granter uses.
type grantPolicy struct {
	legion           string
	quorum           int
	preemptDelay     time.Duration // how long a member with higher valor must be eligible before it takes over
	maxPreemptDelay  time.Duration // limit of the delay after repeated losses
	noPreempt        bool
	announceInterval time.Duration
	baseSuspension   time.Duration           // suspension after the first failed lord hook
	timing           lord.LeaseTiming        // used for the next grant
	jobsRunning      func(epoch uint64) bool // may be nil
}

const (
	missedOfferBackoff     = 3 * time.Second // no new offer for this long to a node that missed or declined one (R26)
	maxSuspensionDoublings = 6               // limits a suspension to 64 times the first
	maxJobWait             = time.Hour       // how long running cron jobs can delay a preemption

	// checkSettleTime is how long a better member must exist before a lord with a failing check hands over. Members notice a
	// shared failure, such as that of a switch, and its end at slightly different times. The lord also needs the time to
	// record its hold-down, which it can do only while it holds the lease.
	checkSettleTime = 500 * time.Millisecond
)

// granter decides when to grant, expire, hand over or revoke the lease of one legion. Only one node proposes these
// commands, normally the raft leader (see View.ShouldPropose). Every node runs a granter and times the lease, so a new
// proposer needs no extra wait. The granter reads no clock; each call passes the current time.
type granter struct {
	grantPolicy
	started, stateSeen bool
	startedAt          clock.Reading // time of the first observation
	timer              lease.Timer
	vacancy            uint64
	missed             map[string]clock.Reading
	failures           map[string]hookFailure
	eligibleSince      map[string]clock.Reading // start of each member's preempt delay
	losses             lossCounter
	leaderless         bool          // this node knows no control leader; the caller sets it before observe
	grantsSuspended    bool          // see Deps.GrantsSuspended; the caller sets it
	observedAt         clock.Reading // time of the latest observation
	candidate          string        // the best member, if its votes reach the quorum
	candidateSince     clock.Reading
	belowQuorum        bool          // no eligible member has enough votes, and this node has a control leader
	belowQuorumFor     time.Duration // how long belowQuorum has held in total since there were enough votes
	best               string
	votes              int
	members            []Member
	excluded           exclusions
	jobWait            handoverWait // of a preemption, for cron jobs
	checkWait          handoverWait // of a failing check, for checkSettleTime
}

// handoverWait records since when the handover of an epoch has been due. The zero value means that it is not.
type handoverWait struct {
	epoch uint64
	since clock.Reading
}

// continued returns w if it belongs to epoch, and otherwise a wait that begins now.
func (w handoverWait) continued(epoch uint64, now clock.Reading) handoverWait {
	if w.epoch != epoch {
		return handoverWait{epoch, now}
	}
	return w
}

type hookFailure struct {
	count uint64
	at    clock.Reading
}

func newGranter(r grantPolicy) *granter {
	return &granter{
		grantPolicy: r, missed: map[string]clock.Reading{}, failures: map[string]hookFailure{},
		eligibleSince: map[string]clock.Reading{}, losses: lossCounter{members: map[string]*lossRecord{}},
	}
}

// maxObservationGap is the longest time between two observations after which the granter still assumes that members
// stayed eligible. After a longer pause of the process the preempt delay restarts for all members, including this node.
// The pause does not count toward the wait for missing votes.
const maxObservationGap = time.Second

// observe updates the granter with the replicated lease state and the current members. The Vote field of member self is
// ignored.
func (g *granter) observe(now clock.Reading, s lord.State, members []Member, self string) {
	switch {
	case !g.started:
		g.started = true
		g.startedAt = now
	case now.MaxSince(g.observedAt) > maxObservationGap:
		clear(g.eligibleSince)
	case g.belowQuorum && !g.leaderless:
		g.belowQuorumFor += now.MinSince(g.observedAt)
	}

	g.observedAt = now
	g.trackState(now, s)
	e := g.computeExclusions(now, s)
	g.excluded = e
	g.members = members
	g.best, g.votes = elect(g.legion, members, self, e)
	g.trackQuorum(now)

	// A node without a quorum still sees itself as eligible. That time must not count if it becomes the proposer.
	quorate := g.hasQuorum()
	g.losses.observe(now, members, self, e, quorate)
	for _, m := range members {
		if !quorate || !e.eligible(m) || m.ranksLast() {
			delete(g.eligibleSince, m.ID)
		} else if _, ok := g.eligibleSince[m.ID]; !ok {
			g.eligibleSince[m.ID] = now
		}
	}

	for id := range g.eligibleSince {
		if _, ok := findMember(members, id); !ok {
			delete(g.eligibleSince, id)
		}
	}
}

// trackState records when this node first saw each change of the replicated lease state.
func (g *granter) trackState(now clock.Reading, s lord.State) {
	g.timer.Observe(now, s)
	offerFailed := s.Reason == lord.Missed || s.Reason == lord.Declined
	if g.stateSeen && s.VacancyIndex != g.vacancy && offerFailed {
		g.missed[s.Holder] = now
	}

	g.vacancy = s.VacancyIndex
	for id, at := range g.missed {
		if now.MinSince(at) >= missedOfferBackoff {
			delete(g.missed, id)
		}
	}

	for id, count := range s.Suspended {
		if f, ok := g.failures[id]; !ok || f.count != count {
			g.failures[id] = hookFailure{count, now}
		}
	}

	for id := range g.failures {
		if _, ok := s.Suspended[id]; !ok {
			delete(g.failures, id)
		}
	}
	g.stateSeen = true
}

func (g *granter) computeExclusions(now clock.Reading, s lord.State) exclusions {
	e := exclusions{dead: s.Dead, suspended: map[string]bool{}, missed: map[string]bool{}}
	for id, f := range g.failures {
		// The current holder was granted the lease after its last suspension. That suspension is therefore over, even
		// if this node has only just started to time it.
		if s.Phase != lord.Vacant && s.Holder == id {
			continue
		}
		if now.MinSince(f.at) < g.suspension(f.count) {
			e.suspended[id] = true
		}
	}

	for id := range g.missed {
		e.missed[id] = true
	}
	return e
}

// suspension returns how long a node is ineligible after count consecutive lord hook failures. The duration doubles
// with each failure.
func (g *granter) suspension(count uint64) time.Duration {
	return g.baseSuspension << min(max(count, 1)-1, maxSuspensionDoublings)
}

func (g *granter) trackQuorum(now clock.Reading) {
	enough := g.best != "" && g.votes >= g.quorum
	switch {
	case !enough:
		g.candidate = ""
	case g.candidate != g.best:
		g.candidate = g.best
		g.candidateSince = now
	}

	// A node without a control leader may be cut off from members that still vote for the lord. That time must not
	// count if it returns and becomes the proposer. The earlier time is kept, or repeated elections would prolong the
	// wait forever.
	g.belowQuorum = !enough && !g.leaderless
	if enough {
		g.belowQuorumFor = 0
	}
}

// proposal is a lease command to propose to raft, with a description for the log.
type proposal struct {
	cmd    []byte
	kind   string // "grant", "expire", "handover" or "revoke"
	node   string
	reason string // for a handover, a history.Cause
}

// decide returns the lease command, if any, that is due now. Only the proposing node calls it.
func (g *granter) decide(now clock.Reading, s lord.State) (proposal, bool) {
	switch p, due := expiry(&g.timer, now, s); {
	case due:
		return p, true
	case s.Phase == lord.Vacant && !s.Maintenance.Stopped:
		return g.grant(now, s)
	case s.Phase == lord.Held:
		return g.decideHandover(now, s)
	}
	return proposal{}, false
}

// expiry returns the Expire or Revoke command, if any, that is due now. t must have observed s.
func expiry(t *lease.Timer, now clock.Reading, s lord.State) (proposal, bool) {
	switch verdict, reason := t.Decide(now, s); verdict {
	case lease.Expire:
		return proposal{cmd: lord.Expire(s.Legion, s.Epoch, s.RenewIndex), kind: "expire", node: s.Holder, reason: reason}, true
	case lease.Revoke:
		return proposal{cmd: lord.Revoke(s.Legion, s.Epoch), kind: "revoke", node: s.Holder, reason: reason}, true
	}
	return proposal{}, false
}

func (g *granter) grant(now clock.Reading, s lord.State) (proposal, bool) {
	if g.grantsSuspended || g.candidate == "" || !g.candidateStable(now, s) || g.timer.InEraWait(now, s, g.timing) {
		return proposal{}, false
	}

	m, _ := findMember(g.members, g.candidate)
	if m.GateClosed {
		return proposal{}, false
	}

	return proposal{
		cmd:    lord.Grant(s.Legion, m.ID, m.Incarnation, s.VacancyIndex, g.timing),
		kind:   "grant",
		node:   m.ID,
		reason: "best candidate",
	}, true
}

// candidateStable reports whether the candidate may be granted the lease. Normally it must have been the best for one
// announce interval, so that a transient view does not elect a lord. If the last epoch was released by its holder or
// guardian, or its offer was missed, that wait would only delay failover; this node then only needs to have received
// announcements for one interval.
func (g *granter) candidateStable(now clock.Reading, s lord.State) bool {
	switch {
	case s.Reason == lord.NoReason, s.Reason == lord.Expired,
		s.Reason == lord.Failed && len(s.Suspended) == 0: // after Clear, the members announce their eligibility one by one
		return now.MinSince(g.candidateSince) >= g.announceInterval
	default:
		return now.MinSince(g.startedAt) >= g.announceInterval
	}
}

// decideHandover returns a Handover proposal if the current holder should give up the lease.
func (g *granter) decideHandover(now clock.Reading, s lord.State) (proposal, bool) {
	handover := func(to string, cause history.Cause) (proposal, bool) {
		if to == s.Holder {
			to = ""
		}
		return proposal{cmd: lord.Handover(s.Legion, s.Epoch, to), kind: "handover", node: to, reason: string(cause)}, true
	}
	handoverAfterJobs := func(cause history.Cause) (proposal, bool) {
		if g.jobsRunning == nil {
			return handover(g.candidate, cause)
		}
		// The state machine checks again, because a job may start before the command commits.
		p := proposal{cmd: lord.Preempt(s.Legion, s.Epoch, g.candidate), kind: "handover", node: g.candidate, reason: string(cause)}
		return p, !g.jobsRunning(s.Epoch)
	}

	// A wait continues only while its handover is due.
	jobWait := g.jobWait
	checkWait := g.checkWait
	g.jobWait = handoverWait{}
	g.checkWait = handoverWait{}

	holder, ok := findMember(g.members, s.Holder)
	if !ok || holder.Incarnation != s.Incarnation {
		return proposal{}, false // the holder sends no announcements but still renews; only expiry replaces it
	}
	switch {
	case g.belowQuorumFor > s.Timing.Lease:
		return handover("", history.TooFewVotes)
	case holder.Draining && holder.FinishesJobs:
		return handoverAfterJobs(history.Drained)
	case holder.Draining:
		return handover(g.candidate, history.Drained)
	case holder.Valor <= 0:
		return handover(g.candidate, history.Arbiter)
	case g.candidate == "" || g.candidate == s.Holder, g.grantsSuspended: // there would be no successor
		return proposal{}, false
	case holder.SteppedDown:
		return handover(g.candidate, history.StepDown)
	}

	best, _ := findMember(g.members, g.candidate)
	since, ok := g.eligibleSince[g.candidate]

	// A node that has just started may not have caught up with the log. It would miss the offer, and the current lord
	// would have stopped needlessly.
	follows := best.Epoch >= s.Epoch
	hasBetterLink := holder.Health.LinkFailing && !best.Health.LinkFailing && !best.HeldDown // a hold-down damps a link that flaps
	better := !best.ranksLast() || (best.Fallback && holder.Health.CheckFailing) || hasBetterLink

	// A second member with the role may be stale, so it is no better than a failing lord. The lord steps down by itself if its
	// role check or a required check fails. Its announcement decides, because this node may have no role check.
	onlyStepDownMoves := s.Maintenance.Paused || holder.Health.HasRoleCheck
	switch {
	case !follows, !better: // the lord stays unless a better member exists
	case onlyStepDownMoves && s.Preferred() != best.ID:
	case holder.Health.CheckFailing:
		g.checkWait = checkWait.continued(s.Epoch, now)
		if now.MinSince(g.checkWait.since) >= checkSettleTime {
			return handover(g.candidate, history.CheckFailed)
		}
	case holder.HeldDown && holder.Health.Daemons == DaemonsFailed:
		return handover(g.candidate, history.UnhealthyDaemon)
	case s.Preferred() == best.ID:
		return handover(g.candidate, history.StepDown)
	case g.noPreempt, s.Preferred() != "", best.WasHeldDown:
	case best.Valor > holder.Valor && ok && now.MinSince(since) >= g.preemptDelayOf(best.ID):
		g.jobWait = jobWait.continued(s.Epoch, now)
		if now.MinSince(g.jobWait.since) >= maxJobWait {
			return handover(g.candidate, history.Preemption)
		}
		return handoverAfterJobs(history.Preemption)
	}
	return proposal{}, false
}

// postponesPreemption reports whether only a running cron job keeps the candidate from preempting the holder. Any node may
// call it.
func (g *granter) postponesPreemption(now clock.Reading, s lord.State) bool {
	if s.Phase != lord.Held {
		return false
	}

	trial := *g // decideHandover updates the waits
	p, due := trial.decideHandover(now, s)
	return !due && p.reason == string(history.Preemption)
}

// healthySuccessor returns the best eligible member other than self that does not rank last, or "" if there is none.
func (g *granter) healthySuccessor(self string) string {
	others := slices.DeleteFunc(slices.Clone(g.members), func(m Member) bool { return m.ID == self || m.ranksLast() })
	best, _ := elect(g.legion, others, "", g.excluded)
	return best
}
