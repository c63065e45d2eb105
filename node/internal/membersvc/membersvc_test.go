package membersvc

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/host"
	"github.com/cohortd/cohort/internal/host/hosttest"
)

func wantRefusal(t *testing.T, name string, got *api.Error, want string) {
	t.Helper()
	if (got == nil) != (want == "") || got != nil && !strings.Contains(got.Message, want) {
		t.Errorf("%s: refusal = %v, want %q", name, got, want)
	}
}

func TestCheckVotersRefusesUnsafeLeave(t *testing.T) {
	up := func(id string) host.Member {
		return host.Member{ID: id, Name: id, Alive: true}
	}
	a, b, c := up("a"), up("b"), up("c")
	down, leaving := c, c
	down.Alive, leaving.Leaving = false, true

	for name, tt := range map[string]struct {
		voters  string
		members []host.Member
		want    string
	}{
		"three":             {"a b c", []host.Member{a, b, c}, ""},
		"two":               {"a b", []host.Member{a, b}, ""},
		"nonvoter":          {"b c d", []host.Member{a, b, down, up("d")}, ""},
		"one of four down":  {"a b c d", []host.Member{a, b, down, up("d")}, ""},
		"last voter":        {"a", []host.Member{a, b}, "last voter"},
		"no cluster":        {"", []host.Member{a}, "not joined"},
		"one of three down": {"a b c", []host.Member{a, b, down}, "cohort forget"},
		"no quorum":         {"a c", []host.Member{a, down}, "cohort recover"},
		"another leaves":    {"a b c", []host.Member{a, b, leaving}, "one node at a time"},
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

// relayNode is a Node that reports how it was called.
type relayNode struct{ Node }

func (relayNode) Reload(_ context.Context, req ReloadRequest) (api.UpgradeAccepted, error) {
	if req.CheckOnly {
		return api.UpgradeAccepted{}, errors.New("bad file")
	}
	return api.UpgradeAccepted{Node: "b"}, nil
}

func (relayNode) Drain(_ context.Context, on bool, o api.DrainOptions) (api.DrainResponse, error) {
	return api.DrainResponse{}, fmt.Errorf("on=%v force=%v", on, o.Force)
}

// newRelay returns the service of node a, and its peer n2. Two dead nodes have the same name, and n3 has no methods.
func newRelay() (*Service, *hosttest.Node) {
	nodes := hosttest.New("a", "a-old", "b", "b-old", "n3")
	for i, n := range nodes[1:4] {
		n.Name, n.Down, n.Record = "n2", i != 1, true
	}
	s := &Service{}
	s.Register(nodes[0].Host)
	(&Service{Node: relayNode{}}).Register(nodes[2].Host)
	return s, nodes[2]
}

func TestRelayWireFormat(t *testing.T) {
	s, peer := newRelay()
	_, err := s.Reload(t.Context(), "n2", ReloadRequest{CheckOnly: true})
	if got, want := peer.Request+peer.Response, `{"version":1,"method":"members.reload","body":{"upgrade":false,"check_only":true}}{"error":{"kind":"conflict","error":"bad file"}}`; got != want || err == nil {
		t.Errorf("check exchanged %s and returned %v, want %s and an error", got, err, want)
	}
	u, err := s.Reload(t.Context(), "n2", ReloadRequest{Upgrade: true})
	if got, want := peer.Request+peer.Response, `{"version":1,"method":"members.reload","body":{"upgrade":true,"check_only":false}}{"body":{"node":"b","from":"","to":"","binary":""}}`; got != want || err != nil || u.Node != "b" {
		t.Errorf("reload exchanged %s and returned %+v, %v; want %s", got, u, err, want)
	}
	if _, err := s.Status(t.Context(), "n3"); err == nil || !strings.Contains(err.Error(), "n3 runs an older version") {
		t.Errorf("Status of a node without the method = %v", err)
	}
}

func TestDrainWireFormat(t *testing.T) {
	s, peer := newRelay()
	for _, tt := range []drainRequest{{On: true}, {On: true, Force: true}, {}} {
		_, err := s.Drain(t.Context(), "n2", tt.On, api.DrainOptions{Force: tt.Force, Wait: 5})
		want := fmt.Sprintf(`{"version":1,"method":"members.drain","body":{"on":%v,"force":%v,"wait_ns":5}}{"error":{"kind":"failed","error":"on=%[1]v force=%[2]v"}}`, tt.On, tt.Force)
		if got := peer.Request + peer.Response; got != want || err == nil {
			t.Errorf("exchanged %s and returned %v, want %s and an error", got, err, want)
		}
	}
}
