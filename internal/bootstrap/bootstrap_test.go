package bootstrap

import (
	"encoding/json"
	"slices"
	"testing"

	"github.com/cohortd/cohort/internal/cluster"
)

// TestWaitReasonExplainsMissingCluster reads what an operator is told of a node that is in no cluster.
func TestWaitReasonExplainsMissingCluster(t *testing.T) {
	of := func(name string, meta cluster.Meta) cluster.Member { return cluster.Member{Name: name, Meta: meta} }
	n1, n2, n3 := of("n1", cluster.Meta{Expect: 3}), of("n2", cluster.Meta{Expect: 3}), of("n3", cluster.Meta{Expect: 3})
	for name, tt := range map[string]struct {
		cfg   cluster.Config
		alive []cluster.Member
		want  string
	}{
		"a part of all": {cluster.Config{Expect: 1, Join: []string{"n1:7400", "n2:7400"}}, []cluster.Member{of("n1", cluster.Meta{Expect: 1})}, "cluster-expect is 1, and cluster-join has 2 addresses: write how many nodes there are"},
		"too few":       {cluster.Config{Expect: 3}, []cluster.Member{n2, n1}, "it takes 3 nodes (cluster-expect); here: n1 n2"},
		"clients do not count": {
			cluster.Config{Expect: 3},
			[]cluster.Member{n1, n2, of("web", cluster.Meta{Client: true})},
			"it takes 3 nodes (cluster-expect); here: n1 n2",
		},
		"enough": {cluster.Config{Expect: 3}, []cluster.Member{n1, n2, n3}, "the nodes are agreeing on who begins it"},
		"they expect another number": {
			cluster.Config{Expect: 3},
			[]cluster.Member{n1, of("n2", cluster.Meta{Expect: 2})},
			"cluster-expect is 3 here and 2 on n2: it must be the same",
		},
		"others have one": {cluster.Config{Expect: 3}, []cluster.Member{n1, of("n2", cluster.Meta{ClusterID: "c"})}, "n2 is in one and has yet to let this node in"},
		"begins none":     {cluster.Config{}, []cluster.Member{of("n1", cluster.Meta{})}, "this node begins none, and waits for one that others have begun"},
		"a client":        {cluster.Config{Client: true}, []cluster.Member{of("web", cluster.Meta{Client: true})}, "this node begins none, and waits for one that others have begun"},
	} {
		if got := waitReason(tt.cfg, tt.alive); got != tt.want {
			t.Errorf("%s: awaits = %q, want %q", name, got, tt.want)
		}
	}
}

// What is read as the note of a founding names at least one node, nobody twice, and is written as it was.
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
			t.Fatalf("%q names %q", b, voters)
		}
		written, err := json.Marshal(voters)
		if err != nil {
			t.Fatal(err)
		}
		if again, err := parseVoters(written); err != nil || !slices.Equal(again, voters) {
			t.Errorf("%q is written as %q, and that names %q, %v", b, written, again, err)
		}
	})
}
