package legion

import (
	"slices"
	"testing"

	"github.com/cohortd/cohort/internal/host/hosttest"
)

func TestKeyIDsAreCompatibleOnlyIfBothSidesCanRead(t *testing.T) {
	for _, tt := range []struct {
		a, b KeyIDs
		want bool
	}{
		{KeyIDs{"old"}, KeyIDs{"old", "new"}, true},
		{KeyIDs{"old", "new"}, KeyIDs{"new", "old"}, true},
		{KeyIDs{"new", "old"}, KeyIDs{"new"}, true},
		{KeyIDs{"old"}, KeyIDs{"new", "old"}, false},
		{KeyIDs{"old"}, KeyIDs{"new"}, false},
		{KeyIDs{"old"}, nil, false},
	} {
		if tt.a.Compatible(tt.b) != tt.want || tt.b.Compatible(tt.a) != tt.want {
			t.Errorf("%v and %v: want compatible = %t in both directions", tt.a, tt.b, tt.want)
		}
	}
}

func TestOwnSecretExcludesTheClusterKeys(t *testing.T) {
	clusterKeys := [][]byte{[]byte("current"), []byte("old")}
	keys, err := acceptedKeys(Config{Name: "web", Secret: "own"}, clusterKeys)
	if err != nil || len(keys) != 1 || keys[0].id != newLegionKeys("own", "web").id {
		t.Errorf("acceptedKeys returned %d keys and %v, want only the key of the legion's secret", len(keys), err)
	}
	if _, err := acceptedKeys(Config{Name: "web", OldSecret: "old"}, nil); err == nil {
		t.Error("acceptedKeys succeeded without a secret or a cluster key")
	}
}

func TestSecretCheckerReportsOnlySharedLegions(t *testing.T) {
	nodes := hosttest.New("n1", "n2")
	c, other := NewSecretChecker(nodes[0].Host, nil), NewSecretChecker(nodes[1].Host, nil)
	c.Keys = map[string]KeyIDs{"db": {"aa"}, "web": {"dd"}, "only-here": {"ee"}}
	other.Keys, nodes[1].Record = map[string]KeyIDs{"db": {"aa"}, "web": {"bb", "cc"}}, true
	peer, mismatch := c.syncPeers()[0], []string{"n2"}

	for i, step := range []struct {
		down bool
		want []string
	}{{false, nil}, {true, nil}, {false, mismatch}, {true, mismatch}} {
		nodes[1].Down = step.down
		c.check(t.Context(), peer)
		if got, _ := c.Result("web"); !slices.Equal(got, step.want) {
			t.Errorf("round %d: Result = %v, want %v", i, got, step.want)
		}
	}

	if got, want := nodes[1].Request+nodes[1].Response, `{"version":1,"method":"legion.keys","body":{}}{"body":{"db":["aa"],"web":["bb","cc"]}}`; got != want {
		t.Errorf("exchanged %s, want %s", got, want)
	}
	for legion, want := range map[string]int{"db": 1, "only-here": 0} {
		if different, same := c.Result(legion); different != nil || same != want {
			t.Errorf("Result(%s) = %v, %d; want none, %d", legion, different, same, want)
		}
	}
}
