package rollout

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cohortd/cohort/api"
)

// fakeMembers is a cluster of n1, n2 (the local node) and n3 (the lord). A reload takes 300 ms, and the lord renews its
// lease every second.
type fakeMembers struct {
	fakeRecord
	t        *testing.T
	start    time.Time
	faults   map[string]string // by node
	reloaded map[string]time.Time
	last     time.Time // end of the latest reload
}

func (f *fakeMembers) Status(context.Context) (api.Status, error) {
	return api.Status{Members: []api.Member{{Name: "n1", ID: "n1"}, {Name: "n2", ID: "n2", Self: true}, {Name: "n3", ID: "n3"}}}, nil
}

func (f *fakeMembers) MemberStatus(_ context.Context, node string) (api.Status, error) {
	s := api.Status{
		Node: node, RaftGroups: []api.RaftGroup{{Leader: "n1"}},
		Legions: []api.Legion{{Name: "web", IsLord: node == "n3", ValidFor: 4*time.Second - time.Since(f.start)%time.Second}},
	}

	if ready, ok := f.reloaded[node]; ok {
		s.Upgrade = &api.UpgradeStatus{Count: 1, Gap: 300 * time.Millisecond, Ready: !time.Now().Before(ready)}
		switch f.faults[node] {
		case "vanishes":
			return api.Status{}, &api.Error{Kind: api.NoQuorum, Message: "down"}
		case "is isolated":
			s.RaftGroups[0].Leader = ""
		case "restarts":
			s.Incarnation++
		case "crashes after an upgrade":
			if s.Version = "2"; time.Since(ready) > 5*time.Second {
				s.Incarnation++
			}
		}
	}
	return s, nil
}

func (f *fakeMembers) CheckUpstream(context.Context, string, string) (api.UpstreamCheck, error) {
	return api.UpstreamCheck{}, nil
}

func (f *fakeMembers) StepDown(_ context.Context, legion, _ string) (api.StepDownResponse, error) {
	return api.StepDownResponse{Legion: legion}, nil
}

func (f *fakeMembers) ReloadMember(_ context.Context, node string, checkOnly bool) (api.UpgradeAccepted, error) {
	switch fault := f.faults[node]; {
	case fault == "has a bad file", fault == "is busy" && !checkOnly:
		return api.UpgradeAccepted{}, &api.Error{Kind: api.Conflict, Message: fault}
	case checkOnly:
		return api.UpgradeAccepted{}, nil
	case !f.last.IsZero() && time.Since(f.start)/time.Second <= f.last.Sub(f.start)/time.Second:
		f.t.Errorf("%s was reloaded before the lord had renewed its lease", node)
	}

	f.last = time.Now().Add(300 * time.Millisecond)
	f.reloaded[node] = f.last
	switch f.faults[node] {
	case "does not reply":
		return api.UpgradeAccepted{}, &api.Error{Kind: api.NoQuorum, Message: "connection lost"}
	case "crashes after an upgrade":
		return api.UpgradeAccepted{To: "2"}, nil
	}
	return api.UpgradeAccepted{}, nil
}

func TestReloadAllStopsAtFirstFailure(t *testing.T) {
	for _, tt := range []struct {
		node, fault, want string
		reloads           int
	}{
		{"", "", "n2 reloaded, n1 reloaded, n3 reloaded", 3},
		{"n1", "does not reply", "n2 reloaded, n1 reloaded, n3 reloaded", 3},
		{"n3", "has a bad file", "n2 skipped, n1 skipped, n3 failed", 0},
		{"n1", "is busy", "n2 reloaded, n1 failed, n3 skipped", 1},
		{"n1", "vanishes", "n2 reloaded, n1 failed, n3 skipped", 2},
		{"n1", "restarts", "n2 reloaded, n1 failed, n3 skipped", 2},
		{"n1", "crashes after an upgrade", "n2 reloaded, n1 failed, n3 skipped", 2},
		{"n2", "is isolated", "n2 failed, n1 skipped, n3 skipped", 1},
	} {
		synctest.Test(t, func(t *testing.T) {
			f := &fakeMembers{t: t, start: time.Now(), faults: map[string]string{tt.node: tt.fault}, reloaded: map[string]time.Time{}}
			var states []string
			r := rollout{client: f, start: f.ReloadMember, gate: settleGate{settle: 10 * time.Second}}
			r.report = func(n NodeResult, _ int) { states = append(states, n.Node+" "+n.State) }
			_, err := r.run(t.Context())
			if got := strings.Join(states, ", "); got != tt.want || len(f.reloaded) != tt.reloads || (err != nil) != strings.Contains(tt.want, "failed") {
				t.Errorf("%s %s: %s after %d reloads, error %v; want %s after %d", tt.node, tt.fault, got, len(f.reloaded), err, tt.want, tt.reloads)
			}
		})
	}
}

func TestRolloutWaitsForLameDuckTimeOnlyAfterNodesThatUsedIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const lameDuck = time.Minute
		f := &fakeMembers{t: t, start: time.Now(), reloaded: map[string]time.Time{}}
		r := rollout{client: f, gate: settleGate{settle: 10 * time.Second}, lameDuck: lameDuck, report: func(NodeResult, int) {}}
		r.start = func(ctx context.Context, node string, checkOnly bool) (api.UpgradeAccepted, error) {
			accepted, err := f.ReloadMember(ctx, node, checkOnly)
			if node == "n1" {
				accepted.LameDuck = lameDuck
			}
			return accepted, err
		}

		if _, err := r.run(t.Context()); err != nil {
			t.Fatal(err)
		}
		if waited := f.reloaded["n1"].Sub(f.reloaded["n2"]); waited >= lameDuck {
			t.Errorf("the rollout waited for %v after a node without a listener", waited)
		}
		if waited := f.reloaded["n3"].Sub(f.reloaded["n1"]); waited < lameDuck || waited > lameDuck+5*time.Second {
			t.Errorf("the rollout waited for %v after the lame duck, want about %v", waited, lameDuck)
		}
	})
}

func TestRolloutIsAnnouncedUntilItEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		calls := 0
		stop := keepAnnouncing(t.Context(), func() { calls++ })
		time.Sleep(5*api.RolloutInterval + time.Second)
		stop()
		if time.Sleep(time.Minute); calls != 5 {
			t.Errorf("%d announcements, want 5", calls)
		}
	})
}

func TestFailedGateIsReportedBeforeLameDuckTimeEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const lameDuck = 20 * time.Second
		f := &fakeMembers{t: t, start: time.Now(), faults: map[string]string{"n2": "crashes after an upgrade"}, reloaded: map[string]time.Time{}}
		r := rollout{client: f, gate: settleGate{settle: 10 * time.Second}, lameDuck: lameDuck, report: func(NodeResult, int) {}}
		r.start = func(ctx context.Context, node string, checkOnly bool) (api.UpgradeAccepted, error) {
			accepted, err := f.ReloadMember(ctx, node, checkOnly)
			accepted.LameDuck = lameDuck
			return accepted, err
		}

		_, err := r.run(t.Context())
		if took := time.Since(f.start); err == nil || took > 7*time.Second {
			t.Errorf("run = %v after %v, want the crash that occurs after 5 s", err, took)
		}
	})
}

func TestRolloutNamesWayForwardWhileVoterIsDown(t *testing.T) {
	r := rollout{start: func(context.Context, string, bool) (api.UpgradeAccepted, error) {
		return api.UpgradeAccepted{}, &api.Error{Kind: api.NoQuorum, Message: "node n2 is down or disconnected"}
	}}
	err := r.check(t.Context(), []NodeResult{{Node: "n2"}})
	if err == nil || !strings.Contains(err.Error(), "`cohort reload` on each") || !strings.Contains(err.Error(), "cohort forget") {
		t.Errorf("check = %v, want the alternatives", err)
	}
}
