package events

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/cohortd/cohort/cachefsm/history"
	"github.com/cohortd/cohort/internal/host"
)

// maxWithClients is the number of recorded members at which no further client is recorded. The rest is left for voters.
const maxWithClients = history.MaxMembers - 32

func (s *Service) dueMembers() (all []command) {
	recorded := s.History.Members()
	members := slices.DeleteFunc(s.Host.Members(), func(m host.Member) bool { return m.Control == host.Absent })
	for _, m := range s.memberUpdates(recorded, members) {
		all = append(all, func(now time.Time) []byte { return history.SetMember(m, now) })
	}
	for _, id := range slices.Sorted(maps.Keys(recorded)) {
		if len(members) > 0 && !slices.ContainsFunc(members, func(m host.Member) bool { return m.ID == id }) {
			all = append(all, func(now time.Time) []byte { return history.RemoveMember(id, now) })
		}
	}
	return all
}

// memberUpdates returns the members that differ from their records.
func (s *Service) memberUpdates(recorded map[string]history.Member, members []host.Member) (out []history.Member) {
	count := len(recorded)
	for _, m := range members {
		old, known := recorded[m.ID]
		if !known && m.IsClient() && count >= maxWithClients {
			continue
		}
		if !known {
			count++
		}

		next := history.Member{
			ID:          m.ID,
			Name:        history.ClipName(cmp.Or(s.knownName(m.ID), old.Name, m.ID)),
			Voter:       m.Control == host.Voter,
			Client:      m.IsClient(),
			Down:        old.Down,
			Incarnation: old.Incarnation,
		}

		switch {
		case m.Alive:
			next.Down = false
			next.Incarnation = m.Incarnation
		case s.IsDown(m.Name):
			next.Down = true
		}

		if next != old {
			out = append(out, next)
		}
	}
	return out
}

// knownName returns the name of the node with the given ID, or "" if it is unknown.
func (s *Service) knownName(id string) string {
	if name := s.Host.Name(id); name != id {
		return name
	}
	return ""
}
