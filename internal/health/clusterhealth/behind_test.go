package clusterhealth

import (
	"testing"
	"time"

	"github.com/cohortd/cohort/internal/host"
)

func TestReplicaBehindNamesOnlyServingNodesWithoutOtherFault(t *testing.T) {
	const behind = "degraded 1, replica-behind n2"
	for name, tt := range map[string]struct {
		wasBehind bool
		change    func(n []observed, f *Follower)
		want      string
	}{
		"behind":          {false, func([]observed, *Follower) {}, behind},
		"briefly behind":  {false, func(_ []observed, f *Follower) { f.Behind = behindAfter - time.Second }, "healthy 1"},
		"just joined":     {false, func(n []observed, _ *Follower) { n[1].report.ServingFor = time.Second }, "healthy 1"},
		"leaving":         {false, func(n []observed, _ *Follower) { n[1].Leaving = true }, "healthy 1"},
		"new leader":      {false, func(_ []observed, f *Follower) { *f = Follower{ID: f.ID, NeverCurrent: true} }, "healthy 1"},
		"down":            {true, func(n []observed, _ *Follower) { n[1].Alive = false }, "degraded 0, node-down n2"},
		"stalled":         {true, func(_ []observed, f *Follower) { f.Stalled = time.Minute }, "degraded 0, voter-not-replicating n2"},
		"caught up":       {true, func(_ []observed, f *Follower) { f.Behind = time.Millisecond }, "healthy 1"},
		"known, reloaded": {true, func(n []observed, _ *Follower) { n[1].report.ServingFor = time.Second }, behind},
		"known, election": {true, func(n []observed, _ *Follower) { loseLeader(n[2], false) }, behind},
		"known, new term": {true, func(_ []observed, f *Follower) { *f = Follower{ID: f.ID, NeverCurrent: true} }, behind},
		"not yet promoted": {false, func(n []observed, _ *Follower) {
			n[1].Control = host.Nonvoter
			for i := range n[0].report.Groups {
				n[0].report.Groups[i].Voters = []string{"id1", "id3"}
			}
		}, "degraded 0, node-joining n2"},
	} {
		nodes := healthyNodes(3)
		nodes[1].wasBehind = tt.wasBehind
		nodes[1].report.ServingFor = time.Hour
		f := &nodes[2].report.Groups[1].Followers[1]
		f.Behind = behindAfter
		tt.change(nodes, f)

		h := assess(nodes, "")
		if got := brief(h); got != tt.want {
			t.Errorf("%s: health is %s, want %s", name, got, tt.want)
		}
		if err := CheckDrain(h, "id1"); err != nil && tt.want == behind {
			t.Errorf("%s: %v", name, err)
		}
	}
}
