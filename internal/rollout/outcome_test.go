package rollout

import (
	"context"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cohortd/cohort/api"
)

func TestWaitUpgradedAllowsForSlowStopOfOldDaemons(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		start := time.Now()
		after, err := WaitUpgraded(t.Context(), func(context.Context) (api.Status, error) {
			return api.Status{Upgrade: &api.UpgradeStatus{Count: 1, Ready: time.Since(start) >= 90*time.Second}}, nil
		}, api.Status{LongestStop: 100 * time.Second})
		if err != nil || !after.Upgrade.Ready {
			t.Errorf("gave up after %v with error %v, want to wait for 90s", time.Since(start), err)
		}
	})
}

func TestDiffUpgrade(t *testing.T) {
	before := api.Status{
		Node: "n1", PID: 7, Incarnation: 3,
		Legions: []api.Legion{{Name: "web", IsLord: true, Epoch: 9}, {Name: "other", Lord: "n2", Epoch: 5}},
		Daemons: []api.Daemon{{Name: "a", PID: 11}, {Name: "b", PID: 12, Legion: "web"}, {Name: "starting"}},
	}

	for name, tt := range map[string]struct {
		change        func(s *api.Status)
		legions       []string
		daemons       int
		changed, lost []string // a substring of each message
	}{
		"all kept": {func(*api.Status) {}, []string{"web"}, 2, nil, nil},
		"new epoch in a legion led by another node": {func(s *api.Status) { s.Legions[1].Epoch++ }, []string{"web"}, 2, nil, nil},
		"daemon added":   {func(s *api.Status) { s.Daemons = append(s.Daemons, api.Daemon{Name: "c", PID: 13}) }, []string{"web"}, 2, nil, nil},
		"new epoch":      {func(s *api.Status) { s.Legions[0].Epoch = 10 }, nil, 2, nil, []string{"legion web: epoch 9 has ended"}},
		"no longer lord": {func(s *api.Status) { s.Legions[0].IsLord = false }, nil, 2, nil, []string{"legion web: epoch 9 has ended"}},
		"legion removed": {func(s *api.Status) {
			s.Legions, s.Daemons = s.Legions[1:], s.Daemons[:1]
		}, nil, 1, []string{"removed from the configuration", "daemon b, process 12"}, nil},
		"legion daemons reconfigured": {func(s *api.Status) {
			s.Legions[0].IsLord, s.Upgrade.Changed, s.Daemons = false, []string{"web"}, s.Daemons[:1]
		}, nil, 1, []string{"legion web: epoch 9 ends", "daemon b, process 12"}, nil},
		"daemon removed":               {func(s *api.Status) { s.Daemons, s.Upgrade.ChangedDaemons = s.Daemons[1:], []string{"a"} }, []string{"web"}, 1, []string{"daemon a, process 11"}, nil},
		"daemon reconfigured":          {func(s *api.Status) { s.Daemons[0].PID, s.Upgrade.ChangedDaemons = 21, []string{"a"} }, []string{"web"}, 1, []string{"daemon a"}, nil},
		"daemon restarted":             {func(s *api.Status) { s.Daemons[0].PID = 21 }, []string{"web"}, 1, nil, []string{"daemon a, process 11"}},
		"legion daemon restarted":      {func(s *api.Status) { s.Daemons[1].PID = 21 }, []string{"web"}, 1, nil, []string{"daemon b, process 12"}},
		"pid reused by another daemon": {func(s *api.Status) { s.Daemons[1].Name = "c" }, []string{"web"}, 1, nil, []string{"daemon b, process 12"}},
		"old binary still running":     {func(s *api.Status) { s.Version = "1" }, []string{"web"}, 2, nil, []string{"cohort 2 could not be started"}},
		"node restarted":               {func(s *api.Status) { s.Incarnation = 4; s.Daemons = nil; s.Upgrade = nil }, []string{"web"}, 0, nil, []string{"start 4", "daemon a", "daemon b"}},
	} {
		after := before
		after.Version, after.Upgrade = "2", &api.UpgradeStatus{Count: 1, From: "1", Ready: true, Gap: time.Second}
		after.Legions, after.Daemons = slices.Clone(before.Legions), slices.Clone(before.Daemons)
		tt.change(&after)
		u := DiffUpgrade(api.UpgradeAccepted{Node: "n1", From: "1", To: "2"}, before, after)
		if u.From != "1" || u.To != after.Version || u.PID != 7 || !slices.Equal(u.Legions, tt.legions) || u.Daemons != tt.daemons {
			t.Errorf("%s: %+v, want legions %q and %d daemons", name, u, tt.legions, tt.daemons)
		}

		parts := func(line, part string) bool { return strings.Contains(line, part) }
		if !slices.EqualFunc(u.Changed, tt.changed, parts) || !slices.EqualFunc(u.Lost, tt.lost, parts) {
			t.Errorf("%s: changed %q and lost %q, want %q and %q", name, u.Changed, u.Lost, tt.changed, tt.lost)
		}
	}
}

func TestRequestsWaitOnlyInLongPauseOfGateway(t *testing.T) {
	for _, tt := range []struct {
		method    string
		gap       time.Duration
		listeners []string
		want      bool
	}{
		{api.MethodExec, 2 * time.Second, []string{":80"}, true},
		{api.MethodExec, time.Second, []string{":80"}, false},
		{api.MethodExec, 2 * time.Second, nil, false},
		{api.MethodSwap, 2 * time.Second, []string{":80"}, false},
	} {
		s := api.Status{HTTPAddresses: tt.listeners, Upgrade: &api.UpgradeStatus{Gap: tt.gap}}
		if got := DiffUpgrade(api.UpgradeAccepted{Method: tt.method}, s, s).RequestsWaited; got != tt.want {
			t.Errorf("%+v: RequestsWaited = %t", tt, got)
		}
	}
}
