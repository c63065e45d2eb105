package legion

import (
	"context"
	"errors"
	"slices"
	"testing"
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
	other := &SecretChecker{Keys: map[string]KeyIDs{"db": {"aa"}, "web": {"bb", "cc"}}}
	response, _ := other.HandleRequest(t.Context(), "", nil)
	if want := `{"version":1,"legions":{"db":["aa"],"web":["bb","cc"]}}`; string(response) != want {
		t.Errorf("HandleRequest = %s, want %s", response, want)
	}
	var failure error
	peer := &checkedPeer{Peer: Peer{ID: nodeB, Name: "n2"}, rounds: map[string]int{}}
	c := &SecretChecker{
		Keys:    map[string]KeyIDs{"db": {"aa"}, "web": {"dd"}, "only-here": {"ee"}},
		Request: func(context.Context, string) ([]byte, error) { return response, failure },
		peers:   map[string]*checkedPeer{nodeB: peer},
	}
	mismatch := []string{"n2"}
	for i, step := range []struct {
		err  error
		want []string
	}{{nil, nil}, {errors.New("timeout"), nil}, {nil, mismatch}, {errors.New("timeout"), mismatch}} {
		failure = step.err
		c.check(t.Context(), peer)
		if got, _ := c.Result("web"); !slices.Equal(got, step.want) {
			t.Errorf("round %d: Result = %v, want %v", i, got, step.want)
		}
	}
	for legion, want := range map[string]int{"db": 1, "only-here": 0} {
		if different, same := c.Result(legion); different != nil || same != want {
			t.Errorf("Result(%s) = %v, %d; want none, %d", legion, different, same, want)
		}
	}
}
