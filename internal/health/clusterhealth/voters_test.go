package clusterhealth

import (
	"slices"
	"testing"
)

func TestAssessReportsUnfinishedMembershipChanges(t *testing.T) {
	demote := func(n []observed, id string, groups ...int) {
		for _, i := range groups {
			g := &n[0].report.Groups[i]
			g.Voters = slices.DeleteFunc(slices.Clone(g.Voters), func(v string) bool { return v == id })
		}
	}

	for _, tt := range []struct {
		name   string
		nodes  int
		change func(n []observed)
		want   string
	}{
		{"in neither group", 3, func(n []observed) { demote(n, "id2", 0, 1) }, "degraded 0, node-joining n2"},
		{"in one group", 3, func(n []observed) { demote(n, "id2", 1) }, "degraded 0, node-joining n2"},
		{"a client", 3, func(n []observed) { demote(n, "id2", 0, 1); n[1].Client = true }, "healthy 0"},
		{"a leaving node", 3, func(n []observed) { demote(n, "id2", 0); n[1].Leaving = true }, "healthy 0"},
		{"a low cluster-expect", 2, func(n []observed) { demote(n, "id2", 0, 1); n[1].Expect = 1 }, "degraded 0, vote-refused n2"},
		{"no vacancy for it", 8, func(n []observed) { demote(n, "id2", 0, 1); n[1].Expect = 1 }, "healthy 3"},
		{"a sixth node", 6, func(n []observed) { demote(n, "id2", 0, 1) }, "healthy 2"},
		{"a seventh node", 7, func(n []observed) { demote(n, "id2", 0, 1) }, "degraded 2, node-joining n2"},
		{"an eighth node", 8, func(n []observed) { demote(n, "id2", 0, 1) }, "healthy 3"},
		{"different spares", 6, func(n []observed) { demote(n, "id2", 0); demote(n, "id3", 1) }, "degraded 2, voters-differ n2, voters-differ n3"},
	} {
		nodes := healthyNodes(tt.nodes)
		tt.change(nodes)
		if got := brief(assess(nodes, "")); got != tt.want {
			t.Errorf("%s: got %q, want %q", tt.name, got, tt.want)
		}
	}
}
