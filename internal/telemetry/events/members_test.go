package events

import (
	"fmt"
	"testing"

	"github.com/cohortd/cohort/cachefsm/history"
	"github.com/cohortd/cohort/internal/host"
)

// The leader would otherwise repeat the refused commands four times a second.
func TestMemberUpdatesLeaveCapacityForVoters(t *testing.T) {
	var members []host.Member
	for i := range 500 {
		members = append(members, host.Member{ID: fmt.Sprint("c", i), Control: host.Nonvoter, Client: true, Alive: true, Incarnation: 1})
	}
	members = append(members, host.Member{ID: "voter", Control: host.Voter, Alive: true, Incarnation: 1})

	s := &Service{Host: host.New()}
	recorded := map[string]history.Member{}
	for _, m := range s.memberUpdates(recorded, members) {
		recorded[m.ID] = m
	}

	if len(recorded) > history.MaxMembers || !recorded["voter"].Voter || !recorded["c0"].Client {
		t.Errorf("recorded %d members, with %+v and %+v", len(recorded), recorded["voter"], recorded["c0"])
	}
	if again := s.memberUpdates(recorded, members); len(again) > 0 {
		t.Errorf("%d updates remain, want none", len(again))
	}
}
