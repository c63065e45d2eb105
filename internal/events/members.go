package events

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/cohortd/cohort/cachefsm/history"
)

// settleTime is how long a new leader waits before it reports a member as down. It may itself have just started or
// been partitioned, and then has yet to rediscover the other nodes.
const settleTime = 5 * time.Second

func (s *Service) dueMembers(now time.Time) (all []command) {
	recorded, members := s.History.Members(), s.Node.Members()
	for _, m := range memberUpdates(recorded, members, now.Sub(s.leadingSince) >= settleTime) {
		all = append(all, func(now time.Time) []byte { return history.SetMember(m, now) })
	}
	for _, id := range slices.Sorted(maps.Keys(recorded)) {
		if len(members) > 0 && !slices.ContainsFunc(members, func(m Member) bool { return m.ID == id }) {
			all = append(all, func(now time.Time) []byte { return history.RemoveMember(id, now) })
		}
	}
	return all
}

// memberUpdates returns the members that differ from their records. Unless settled, it marks none as down.
func memberUpdates(recorded map[string]history.Member, members []Member, settled bool) (out []history.Member) {
	for _, m := range members {
		old := recorded[m.ID]
		next := history.Member{ID: m.ID, Name: history.ClipName(cmp.Or(m.Name, old.Name, m.ID)), Voter: m.Voter, Down: old.Down, Incarnation: old.Incarnation}
		switch {
		case m.Alive:
			next.Down, next.Incarnation = false, m.Incarnation
		case settled:
			next.Down = true
		}
		if next != old {
			out = append(out, next)
		}
	}
	return out
}
