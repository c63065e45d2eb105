package legion

import (
	"time"

	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/internal/clock"
)

// grantPolicy is what whoever grants takes from its ini.
type grantPolicy struct {
	quorum           int
	preemptDelay     time.Duration // a stronger member must be eligible this long before it takes over
	noPreempt        bool
	announceInterval time.Duration
	baseSuspension   time.Duration // first suspension after a failed lord hook
	timing           lord.Numbers  // of the next grant
}

const (
	missedOfferBackoff     = 3 * time.Second // not offered again for this long after an offer that came to nothing (R26)
	revokeMargin           = 2 * time.Second // past stop-grace, until a holder that was asked to stop is made to (R3b)
	maxSuspensionDoublings = 6               // of a suspension
)

// granter decides what to propose for one legion. It proposes on the control leader only, but it watches on every node:
// a new leader has counted already and needs no extra wait. It asks no clock; each call brings the moment.
type granter struct {
	grantPolicy
	started, stateSeen bool
	startedAt          clock.Reading // first look
	renewal            renewalKey
	renewedAt          clock.Reading // t_a: when this node saw that renewal applied (R6)
	handoverEpoch      uint64        // epoch that is releasing
	handoverAt         clock.Reading
	vacancy            uint64
	era                uint64
	eraAt              clock.Reading
	missed             map[string]clock.Reading
	failures           map[string]hookFailure
	eligibleSince      map[string]clock.Reading
	observedAt         clock.Reading // the last look
	candidate          string        // best member with enough votes
	candidateSince     clock.Reading
	belowQuorum        bool // votes are below the quorum
	belowQuorumSince   clock.Reading
	best               string
	votes              int
	members            []Member
	excluded           exclusions
}

// renewalKey tells one renewal from all others; indexes alone may repeat after a restore.
type renewalKey struct{ era, epoch, index uint64 }

type hookFailure struct {
	count uint64
	at    clock.Reading
}

func newGranter(r grantPolicy) *granter {
	return &granter{
		grantPolicy: r, missed: map[string]clock.Reading{}, failures: map[string]hookFailure{},
		eligibleSince: map[string]clock.Reading{},
	}
}

// maxObservationGap is how long a granter may have looked away and still know who was eligible all the time: a node that
// stood still must not count that as its own or others' time of good conduct.
const maxObservationGap = time.Second

// observe takes in what is agreed and who is here. self's own vote in members is not looked at.
func (g *granter) observe(now clock.Reading, s lord.State, members []Member, self string) {
	switch {
	case !g.started:
		g.started, g.startedAt = true, now
	case now.Longest(g.observedAt) > maxObservationGap:
		clear(g.eligibleSince)
	}
	g.observedAt = now
	g.trackState(now, s)
	b := g.computeExclusions(now, s)
	g.excluded, g.members = b, members
	g.best, g.votes = elect(members, self, b)
	g.trackQuorum(now)
	for _, m := range members {
		if !b.eligible(m) {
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

// trackState notes when things in the table were seen to change. What was there at the first look counts from then: after
// a restart or an installed snapshot this only lengthens the wait (R6).
func (g *granter) trackState(now clock.Reading, s lord.State) {
	if key := (renewalKey{s.Era, s.Epoch, s.RenewIndex}); !g.stateSeen || key != g.renewal {
		g.renewal, g.renewedAt = key, now
	}
	if s.Phase == lord.Releasing && g.handoverEpoch != s.Epoch {
		g.handoverEpoch, g.handoverAt = s.Epoch, now
	}
	if s.EraIndex != g.era || !g.stateSeen {
		g.era, g.eraAt = s.EraIndex, now
	}
	if g.stateSeen && s.VacIndex != g.vacancy && (s.Reason == lord.Missed || s.Reason == lord.Declined) {
		g.missed[s.Holder] = now
	}
	g.vacancy = s.VacIndex
	for id, at := range g.missed {
		if now.Shortest(at) >= missedOfferBackoff {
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
	b := exclusions{dead: s.Dead, suspended: map[string]bool{}, missed: map[string]bool{}}
	for id, f := range g.failures {
		// The holder was granted after its last suspension, so that one is over, whenever this node came.
		if s.Phase != lord.Vacant && s.Holder == id {
			continue
		}
		if now.Shortest(f.at) < g.suspension(f.count) {
			b.suspended[id] = true
		}
	}
	for id := range g.missed {
		b.missed[id] = true
	}
	return b
}

// suspension doubles with each failed lord hook in a row.
func (g *granter) suspension(count uint64) time.Duration {
	return g.baseSuspension << min(max(count, 1)-1, maxSuspensionDoublings)
}

func (g *granter) trackQuorum(now clock.Reading) {
	enough := g.best != "" && g.votes >= g.quorum
	switch {
	case !enough:
		g.candidate = ""
	case g.candidate != g.best:
		g.candidate, g.candidateSince = g.best, now
	}
	switch {
	case enough:
		g.belowQuorum = false
	case !g.belowQuorum:
		g.belowQuorum, g.belowQuorumSince = true, now
	}
}

// proposal is a command and why it is proposed, for the log.
type proposal struct {
	cmd    []byte
	kind   string // grant, expire, handover, revoke
	node   string
	reason string
}

// decide says what to propose now, if this node leads.
func (g *granter) decide(now clock.Reading, s lord.State) (proposal, bool) {
	waited := now.Shortest(g.renewedAt)
	expired := s.Holder != lord.External && waited > s.Numbers.Wait()
	switch s.Phase {
	case lord.Vacant:
		return g.grant(now, s)
	case lord.Offered:
		// No renewal was committed, so nobody rules: no need to wait for W (R27).
		if waited >= s.Numbers.Offer {
			return g.expire(s, "offer not taken"), true
		}
	case lord.Held:
		if expired {
			return g.expire(s, "lease ran out"), true
		}
		return g.decideHandover(now, s)
	case lord.Releasing:
		if expired {
			return g.expire(s, "lease ran out"), true
		}
		if now.Shortest(g.handoverAt) > s.Numbers.StopGrace+revokeMargin {
			return proposal{lord.Revoke(s.Legion, s.Epoch), "revoke", s.Holder, "did not stop in time"}, true
		}
	case lord.Revoked:
		if expired {
			return g.expire(s, "lease ran out"), true
		}
	}
	return proposal{}, false
}

func (g *granter) expire(s lord.State, reason string) proposal {
	return proposal{lord.Expire(s.Legion, s.Epoch, s.RenewIndex), "expire", s.Holder, reason}
}

func (g *granter) grant(now clock.Reading, s lord.State) (proposal, bool) {
	if g.candidate == "" || !g.candidateStable(now, s) || g.inEraWait(now, s) {
		return proposal{}, false
	}
	m, _ := findMember(g.members, g.candidate)
	return proposal{lord.Grant(s.Legion, m.ID, m.Boot, s.VacIndex, g.timing), "grant", m.ID, "best"}, true
}

// candidateStable says whether the choice is more than a passing view: the same for one announce round. When the last epoch was
// ended by its holder or its guardian, waiting would only add to the failover; but never before this node has listened
// for a round.
func (g *granter) candidateStable(now clock.Reading, s lord.State) bool {
	switch s.Reason {
	case lord.NoReason, lord.Expired:
		return now.Shortest(g.candidateSince) >= g.announceInterval
	default:
		return now.Shortest(g.startedAt) >= g.announceInterval
	}
}

// inEraWait says whether a lord of the entries that were lost may still rule (R28). A grant of this era proves that the
// wait is over.
func (g *granter) inEraWait(now clock.Reading, s lord.State) bool {
	if s.EraIndex == 0 || (s.Epoch != 0 && s.VacIndex > s.EraIndex && lord.EraOf(s.Epoch) == s.Era) {
		return false
	}
	wait := g.timing.Wait()
	if s.Epoch != 0 {
		wait = max(wait, s.Numbers.Wait())
	}
	return now.Shortest(g.eraAt) <= wait
}

// decideHandover says whether the holder is asked to make place, and for whom.
func (g *granter) decideHandover(now clock.Reading, s lord.State) (proposal, bool) {
	handover := func(to, reason string) (proposal, bool) {
		if to == s.Holder {
			to = ""
		}
		return proposal{lord.Handover(s.Legion, s.Epoch, to), "handover", to, reason}, true
	}
	holder, ok := findMember(g.members, s.Holder)
	if !ok || holder.Boot != s.Boot {
		return proposal{}, false // silent, but it renews: only its lease tells
	}
	switch {
	case g.belowQuorum && now.Shortest(g.belowQuorumSince) > s.Numbers.Lease:
		return handover("", "votes below quorum")
	case holder.Draining:
		return handover(g.candidate, "draining")
	case holder.Valor <= 0:
		return handover(g.candidate, "became an arbiter")
	case g.candidate == "" || g.candidate == s.Holder:
		return proposal{}, false
	case holder.Stepped:
		return handover(g.candidate, "stepped down")
	case g.noPreempt:
		return proposal{}, false
	}
	best, _ := findMember(g.members, g.candidate)
	since, ok := g.eligibleSince[g.candidate]
	// Who has just started may not have read the log yet. It would take no offer, and all would have stopped for nothing.
	follows := best.Epoch >= s.Epoch
	if best.Valor > holder.Valor && follows && ok && now.Shortest(since) >= g.preemptDelay {
		return handover(g.candidate, "greater valor")
	}
	return proposal{}, false
}
