package host

import (
	"slices"

	"github.com/cohortd/cohort/cachefsm"
)

// Promotion is what the leader of a raft group will do with a node that is not a voter.
type Promotion uint8

// The values of Promotion.
const (
	NotNeeded Promotion = iota // the node cannot vote, or the group has no vacancy
	Due                        // the node becomes a voter once it has caught up
	Refused                    // the group has a vacancy, but the node's cluster-expect is too low
)

// Promotion predicts the decision of cachefsm.NextChange about m, in a group that has the given voters.
func (m Member) Promotion(members []Member, voters []string) Promotion {
	isVoter := func(o Member) bool { return slices.Contains(voters, o.ID) }
	mayVote := func(o Member) bool { return !isVoter(o) && o.Alive && !o.Client && !o.Leaving }
	if !mayVote(m) {
		return NotNeeded
	}

	staying := len(voters)
	for _, o := range members {
		isSuccessor := func(s Member) bool { return s.Alive && s.Name == o.Name && !isVoter(s) }
		if isVoter(o) && (o.Client || (!o.Alive && slices.ContainsFunc(members, isSuccessor))) {
			staying--
		}
	}

	isRefused := func(o Member) bool { return cachefsm.ExpectTooLow(o.Expect, staying+1) }
	candidates := 0
	for _, o := range members {
		if mayVote(o) && (isRefused(m) || !isRefused(o)) {
			candidates++
		}
	}

	switch {
	case cachefsm.VotersFor(staying+candidates) <= staying:
		return NotNeeded
	case isRefused(m):
		return Refused
	}
	return Due
}

// markSpares sets Member.Spare.
func markSpares(members []Member) {
	var voters []string
	for _, m := range members {
		if m.Control == Voter {
			voters = append(voters, m.ID)
		}
	}
	for i, m := range members {
		members[i].Spare = m.Control == Nonvoter && !m.Client && m.Promotion(members, voters) != Due
	}
}
