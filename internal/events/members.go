package events

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/cohortd/cohort/cachefsm/history"
)

func (s *Service) dueMembers() (all []command) {
	recorded, members := s.History.Members(), s.Node.Members()
	for _, m := range memberUpdates(recorded, members) {
		all = append(all, func(now time.Time) []byte { return history.SetMember(m, now) })
	}
	for _, id := range slices.Sorted(maps.Keys(recorded)) {
		if len(members) > 0 && !slices.ContainsFunc(members, func(m Member) bool { return m.ID == id }) {
			all = append(all, func(now time.Time) []byte { return history.RemoveMember(id, now) })
		}
	}
	return all
}

// memberUpdates returns the members that differ from their records.
func memberUpdates(recorded map[string]history.Member, members []Member) (out []history.Member) {
	for _, m := range members {
		old := recorded[m.ID]
		next := history.Member{ID: m.ID, Name: history.ClipName(cmp.Or(m.Name, old.Name, m.ID)), Voter: m.Voter, Down: old.Down, Incarnation: old.Incarnation}
		switch {
		case m.Alive:
			next.Down, next.Incarnation = false, m.Incarnation
		case m.Down:
			next.Down = true
		}
		if next != old {
			out = append(out, next)
		}
	}
	return out
}
