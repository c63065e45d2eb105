package membersvc

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/cluster"
)

func wantRefusal(t *testing.T, name string, got *api.Error, want string) {
	t.Helper()
	if (got == nil) != (want == "") || got != nil && !strings.Contains(got.Message, want) {
		t.Errorf("%s: refusal = %v, want %q", name, got, want)
	}
}

func TestCheckVotersRefusesUnsafeLeave(t *testing.T) {
	up := func(id string) cluster.Member {
		return cluster.Member{ID: id, Name: id, Alive: true}
	}
	a, b, c := up("a"), up("b"), up("c")
	down, leaving := c, c
	down.Alive, leaving.Meta.Leaving = false, true
	for name, tt := range map[string]struct {
		voters  string
		members []cluster.Member
		want    string
	}{
		"three":             {"a b c", []cluster.Member{a, b, c}, ""},
		"two":               {"a b", []cluster.Member{a, b}, ""},
		"nonvoter":          {"b c d", []cluster.Member{a, b, down, up("d")}, ""},
		"one of four down":  {"a b c d", []cluster.Member{a, b, down, up("d")}, ""},
		"last voter":        {"a", []cluster.Member{a, b}, "last voter"},
		"no cluster":        {"", []cluster.Member{a}, "not joined"},
		"one of three down": {"a b c", []cluster.Member{a, b, down}, "cohort forget"},
		"no quorum":         {"a c", []cluster.Member{a, down}, "cohort recover"},
		"another leaves":    {"a b c", []cluster.Member{a, b, leaving}, "one node at a time"},
	} {
		wantRefusal(t, name, checkVoters("a", strings.Fields(tt.voters), tt.members), tt.want)
	}
}

func TestCheckLegionsRefusesToLeaveLegionWithoutLord(t *testing.T) {
	for name, tt := range map[string]struct {
		legion Legion
		voters int
		want   string
	}{
		"default quorum shrinks":     {Legion{Quorum: 2, QuorumIsDefault: true, HasLord: true, Others: 1, Successors: 1}, 1, ""},
		"configured quorum does not": {Legion{Name: "web", Quorum: 2, HasLord: true, Others: 1, Successors: 1}, 1, "legion-quorum = web 1"},
		"legion on two of three":     {Legion{Quorum: 2, QuorumIsDefault: true, HasLord: true, Others: 1, Successors: 1}, 2, "needs 2 votes"},
		"only arbiters remain":       {Legion{Quorum: 2, HasLord: true, Others: 2}, 2, "can become lord"},
		"only member":                {Legion{Quorum: 1, HasLord: true}, 2, ""},
		"no lord anyway":             {Legion{Quorum: 3, Others: 1}, 2, ""},
	} {
		wantRefusal(t, name, checkLegions([]Legion{tt.legion}, tt.voters), tt.want)
	}
}

// relayNode is a Node whose calls reach peer. It records the last exchange.
type relayNode struct {
	Node
	id             string
	peer           *Service
	request, reply string
}

func (n *relayNode) ID() string      { return n.id }
func (n *relayNode) Groups() []Group { return nil }

func (n *relayNode) Gossiped() []cluster.Member {
	return []cluster.Member{{ID: "a", Name: "n1", Alive: true}, {ID: "old", Name: "n2"}, {ID: "b", Name: "n2", Alive: true}}
}

func (n *relayNode) Call(ctx context.Context, _ string, request []byte) ([]byte, error) {
	if n.peer == nil {
		return nil, &cluster.RemoteError{Text: cluster.ErrNoHandler.Error()}
	}
	reply, err := n.peer.HandlePeer(ctx, n.id, request)
	n.request, n.reply = string(request), string(reply)
	return reply, err
}

func (n *relayNode) Reload(_ context.Context, checkOnly bool) (api.UpgradeAccepted, error) {
	if checkOnly {
		return api.UpgradeAccepted{}, errors.New("bad file")
	}
	return api.UpgradeAccepted{Node: n.id}, nil
}

func TestRelayWireFormat(t *testing.T) {
	n := &relayNode{id: "a", peer: &Service{Node: &relayNode{id: "b"}}}
	s := &Service{Node: n}
	_, err := s.Reload(t.Context(), "n2", true)
	if got, want := n.request+n.reply, `{"version":1,"op":"check"}{"error":{"kind":"conflict","error":"bad file"}}`; got != want || err == nil {
		t.Errorf("check exchanged %s and returned %v, want %s and an error", got, err, want)
	}
	u, err := s.Reload(t.Context(), "n2", false)
	if got, want := n.request+n.reply, `{"version":1,"op":"reload"}{"accepted":{"node":"b","from":"","to":"","binary":""}}`; got != want || err != nil || u.Node != "b" {
		t.Errorf("reload exchanged %s and returned %+v, %v; want %s", got, u, err, want)
	}
	if _, err := n.peer.HandlePeer(t.Context(), "a", []byte(`{"version":2,"op":"reload"}`)); err == nil {
		t.Error("a request of an unknown version was accepted")
	}
	n.peer = nil
	if _, err := s.Status(t.Context(), "b"); err == nil || !strings.Contains(err.Error(), "n2 runs an older version") {
		t.Errorf("Status of a node without the handler = %v", err)
	}
}

func (n *relayNode) Drain(_ context.Context, on, force bool) error {
	return fmt.Errorf("on=%v force=%v", on, force)
}

// olderNode is a relayNode whose peer has no drain operation.
type olderNode struct{ relayNode }

func (*olderNode) Call(context.Context, string, []byte) ([]byte, error) {
	return []byte(`{"error":{"kind":"bad-request","error":"unknown operation \"drain\""}}`), nil
}

func TestDrainWireFormat(t *testing.T) {
	n := &relayNode{id: "a", peer: &Service{Node: &relayNode{id: "b"}}}
	for op, tt := range map[string]struct{ on, force bool }{"drain": {true, false}, "force-drain": {true, true}, "undrain": {}} {
		err := (&Service{Node: n}).Drain(t.Context(), "n2", tt.on, tt.force)
		want := fmt.Sprintf(`{"version":1,"op":%q}{"error":{"kind":"failed","error":"on=%v force=%v"}}`, op, tt.on, tt.force)
		if got := n.request + n.reply; got != want || err == nil {
			t.Errorf("exchanged %s and returned %v, want %s and an error", got, err, want)
		}
	}
	err := (&Service{Node: &olderNode{}}).Drain(t.Context(), "n2", true, false)
	if err == nil || !strings.Contains(err.Error(), "n2 runs an older version") {
		t.Errorf("Drain of a node without the operation = %v", err)
	}
}
