package bootstrap

import (
	"encoding/json"
	"slices"
	"testing"

	"github.com/cohortd/cohort/internal/cluster"
)

// waitReason tells the operator why a node has no cluster yet.
func TestWaitReasonExplainsMissingCluster(t *testing.T) {
	of := func(name string, meta cluster.Meta) cluster.Member { return cluster.Member{Name: name, Meta: meta} }
	n1, n2, n3 := of("n1", cluster.Meta{Expect: 3}), of("n2", cluster.Meta{Expect: 3}), of("n3", cluster.Meta{Expect: 3})
	for name, tt := range map[string]struct {
		cfg   cluster.Config
		alive []cluster.Member
		want  string
	}{
		"expect below join list": {cluster.Config{Expect: 1, Join: []string{"n1:7400", "n2:7400"}}, []cluster.Member{of("n1", cluster.Meta{Expect: 1})}, "cluster-expect is 1 but cluster-join has 2 addresses; set cluster-expect to the number of nodes, or list each node once"},
		"too few":                {cluster.Config{Expect: 3}, []cluster.Member{n2, n1}, "waiting for 3 nodes (cluster-expect); found: n1 n2"},
		"clients do not count": {
			cluster.Config{Expect: 3},
			[]cluster.Member{n1, n2, of("web", cluster.Meta{Client: true})},
			"waiting for 3 nodes (cluster-expect); found: n1 n2",
		},
		"enough": {cluster.Config{Expect: 3}, []cluster.Member{n1, n2, n3}, "the nodes are about to bootstrap the cluster"},
		"expect differs": {
			cluster.Config{Expect: 3},
			[]cluster.Member{n1, of("n2", cluster.Meta{Expect: 2})},
			"cluster-expect is 3 on this node but 2 on n2; set the same value on all nodes",
		},
		"cluster exists": {cluster.Config{Expect: 3}, []cluster.Member{n1, of("n2", cluster.Meta{ClusterID: "c"})}, "n2 belongs to a cluster that has not added this node yet; if half or more of its voters have lost their data, it never will: use `cohort recover` on a node that still has its data"},
		"expect unset":   {cluster.Config{}, []cluster.Member{of("n1", cluster.Meta{})}, "this node does not bootstrap; waiting to join an existing cluster"},
		"a client":       {cluster.Config{Client: true}, []cluster.Member{of("web", cluster.Meta{Client: true})}, "this node does not bootstrap; waiting to join an existing cluster"},
	} {
		if got := waitReason(tt.cfg, tt.alive, false); got != tt.want {
			t.Errorf("%s: waitReason = %q, want %q", name, got, tt.want)
		}
	}
}

// A voter list that parses is not empty, has no duplicates, and survives a round trip.
func FuzzParseVoters(f *testing.F) {
	f.Add([]byte(`["00000000-0000-4000-8000-000000000001","00000000-0000-4000-8000-000000000002"]`))
	for _, damaged := range []string{"", "null", "[]", `["a","a"]`, `["a`, `[""]`, `["a b"]`, `{"a":1}`} {
		f.Add([]byte(damaged))
	}

	f.Fuzz(func(t *testing.T, b []byte) {
		voters, err := parseVoters(b)
		if err != nil {
			return
		}
		if len(voters) == 0 || slices.Contains(voters, "") || len(slices.Compact(slices.Sorted(slices.Values(voters)))) != len(voters) {
			t.Fatalf("parseVoters(%q) = %q", b, voters)
		}

		written, err := json.Marshal(voters)
		if err != nil {
			t.Fatal(err)
		}
		if again, err := parseVoters(written); err != nil || !slices.Equal(again, voters) {
			t.Errorf("%q is written as %q, which parses as %q, %v", b, written, again, err)
		}
	})
}
