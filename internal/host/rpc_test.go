package host_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/cluster"
	"github.com/cohortd/cohort/internal/host"
	"github.com/cohortd/cohort/internal/host/hosttest"
)

var greet = host.Method[string, string]{Name: "test.greet", Timeout: time.Second}

func serveGreet(_ context.Context, from, word string) (string, error) {
	switch word {
	case "typed":
		return "ignored", fmt.Errorf("wrapped: %w", &api.Error{Kind: api.NotFound, Message: "no such word"})
	case "plain":
		return "", host.ErrUnknownMethod // a handler's error must not look like that of the call
	}
	return word + " " + from, nil
}

func TestCallsToPeerSelfAndStandaloneNodeAgree(t *testing.T) {
	nodes, alone := hosttest.New("a", "b"), host.New()
	alone.SetSelf(cluster.Member{ID: "a"})
	for _, h := range []*host.Host{nodes[0].Host, nodes[1].Host, alone} {
		greet.Register(h, serveGreet)
	}

	for name, tt := range map[string]struct {
		h  *host.Host
		to string
	}{"peer": {nodes[0].Host, "b"}, "self": {nodes[0].Host, "a"}, "standalone": {alone, "a"}} {
		if got, err := greet.Call(t.Context(), tt.h, tt.to, "hello"); got != "hello a" || err != nil {
			t.Errorf("%s: Call = %q, %v", name, got, err)
		}
		for word, want := range map[string]api.Error{
			"typed": {Kind: api.NotFound, Message: "no such word"},
			"plain": {Kind: api.Failed, Message: host.ErrUnknownMethod.Error()},
		} {
			got, err := greet.Call(t.Context(), tt.h, tt.to, word)
			if e, ok := errors.AsType[*api.Error](err); !ok || *e != want || got != "" || errors.Is(err, host.ErrUnknownMethod) {
				t.Errorf("%s: Call(%s) = %q, %#v; want %#v", name, word, got, err, want)
			}
		}

		if _, err := (host.Method[int, int]{Name: "test.later"}).Call(t.Context(), tt.h, tt.to, 1); !errors.Is(err, host.ErrUnknownMethod) {
			t.Errorf("%s: call of an unknown method = %v", name, err)
		}
		if _, err := greet.Call(t.Context(), tt.h, "unknown", "hello"); err == nil {
			t.Errorf("%s: call to an unknown node succeeded", name)
		}
	}
}

func TestCallAllReportsEachMember(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes := hosttest.New("a", "b", "c", "d", "e")
		for _, n := range nodes {
			greet.Register(n.Host, serveGreet)
		}
		nodes[2].Down, nodes[3].Hung, nodes[4].Hung = true, true, true
		start, h := time.Now(), nodes[1].Host
		replies := greet.CallAll(t.Context(), h, h.Members(), "hello")

		for i, want := range []error{nil, nil, host.ErrDown, host.ErrNoResponse, host.ErrNoResponse} {
			if r := replies[i]; r.From.ID != nodes[i].ID() || !errors.Is(r.Err, want) || (r.Value == "hello b") != (want == nil) {
				t.Errorf("reply %d = %+v, want the error %v", i, r, want)
			}
		}
		if took := time.Since(start); took != greet.Timeout {
			t.Errorf("CallAll took %v, want one timeout", took)
		}
	})
}

func TestBroadcastReachesOtherLiveNodes(t *testing.T) {
	nodes, got := hosttest.New("a", "b", "c", "d"), ""
	for _, n := range nodes {
		greet.Register(n.Host, func(_ context.Context, from, _ string) (string, error) {
			got += from + ">" + n.ID() + " "
			return "", nil
		})
	}
	nodes[2].Down = true
	if err := errors.Join(greet.Broadcast(nodes[1].Host, ""), greet.Broadcast(host.New(), "")); err != nil || got != "b>a b>d " {
		t.Errorf("Broadcast = %v and delivered %q", err, got)
	}
}

func TestRegisterRejectsDuplicateMethod(t *testing.T) {
	h := host.New()
	greet.Register(h, serveGreet)
	defer func() {
		if recover() == nil {
			t.Error("a second handler was accepted")
		}
	}()
	greet.Register(h, serveGreet)
}

// stubNetwork has fixed members. It records the handler and the last request, and answers every call with reply.
type stubNetwork struct {
	host.Network
	members        []cluster.Member
	serve          cluster.Handler
	request, reply []byte
}

func (s *stubNetwork) Members() []cluster.Member                     { return s.members }
func (s *stubNetwork) Handle(_ cluster.FrameKind, h cluster.Handler) { s.serve = h }

func (s *stubNetwork) Call(_ context.Context, _ string, _ cluster.FrameKind, payload []byte) ([]byte, error) {
	s.request = payload
	return s.reply, nil
}

func newStubHost() (*host.Host, *stubNetwork) {
	h, network := host.New(), &stubNetwork{}
	h.SetSelf(cluster.Member{ID: "a"})
	h.SetNetwork(network)
	greet.Register(h, serveGreet)
	return h, network
}

const goldenRequest = `{"version":1,"method":"test.greet","body":"hello"}`

var goldenExchanges = map[string]string{
	goldenRequest: `{"body":"hello b"}`,
	`{"version":1,"method":"test.greet","body":"hello","later":1}`: `{"body":"hello b"}`,
	`{"version":1,"method":"test.greet","body":"typed"}`:           `{"error":{"kind":"not-found","error":"no such word"}}`,
	`{"version":1,"method":"test.later","body":{}}`:                `{"unknown_method":true}`,
	`{"version":2,"method":"test.greet","body":"hello"}`:           `{"unknown_method":true}`,
	`{"version":1,"method":"test.greet"}`:                          `{"error":{"kind":"bad-request","error":"decode test.greet request: unexpected end of JSON input"}}`,
	`{`:                                                            `{"error":{"kind":"bad-request","error":"decode peer request: unexpected end of JSON input"}}`,
}

func TestEnvelopeIsStable(t *testing.T) {
	h, network := newStubHost()
	for request, want := range goldenExchanges {
		if got, err := network.serve(t.Context(), "b", []byte(request)); string(got) != want || err != nil {
			t.Errorf("%s: got %s, %v; want %s", request, got, err, want)
		}
	}
	network.reply = []byte(goldenExchanges[goldenRequest])
	if got, err := greet.Call(t.Context(), h, "b", "hello"); got != "hello b" || err != nil || string(network.request) != goldenRequest {
		t.Errorf("Call sent %s and returned %q, %v", network.request, got, err)
	}
}

func FuzzEnvelope(f *testing.F) {
	for request, response := range goldenExchanges {
		f.Add([]byte(request))
		f.Add([]byte(response))
	}

	f.Fuzz(func(t *testing.T, payload []byte) {
		h, network := newStubHost()
		network.reply = payload
		if got, err := greet.Call(t.Context(), h, "b", ""); err != nil && got != "" {
			t.Errorf("Call = %q, %v", got, err)
		}

		network.reply, _ = network.serve(t.Context(), "b", payload)
		_, err := greet.Call(t.Context(), h, "b", "")
		if _, typed := errors.AsType[*api.Error](err); err != nil && !typed && !errors.Is(err, host.ErrUnknownMethod) {
			t.Errorf("the response %q has no typed error: %v", network.reply, err)
		}
	})
}

// stubGroup is a raft configuration whose member names are the IDs with a prefix.
type stubGroup struct{ voters, nonvoters []string }

func (g stubGroup) Members() (voters, nonvoters []string) { return g.voters, g.nonvoters }

func (g stubGroup) IsClient(id string) bool { return id == "g" }

func (g stubGroup) MemberName(id string) string {
	if slices.Contains(slices.Concat(g.voters, g.nonvoters), id) {
		return "raft-" + id
	}
	return ""
}

func TestMembersMergeGossipAndRaft(t *testing.T) {
	h, network := newStubHost()
	network.members = []cluster.Member{
		{ID: "a", Name: "self", Incarnation: 1, Alive: true},
		{ID: "c", Name: "down", Incarnation: 1},
		{ID: "d", Name: "removed", Incarnation: 1},
		{ID: "e", Name: "new", Incarnation: 1, Alive: true},
		{ID: "f", Name: "client", Incarnation: 1, Alive: true, Meta: cluster.Meta{Client: true}},
	}

	h.SetGroups(stubGroup{[]string{"c", "b", "a"}, []string{"f", "g"}}, stubGroup{[]string{"a", "h"}, []string{"b"}})
	describe := func(members []host.Member) (text string) {
		for _, m := range members {
			text += fmt.Sprintf("%s %s %t %d%d, ", m.Name, m.Role(), m.Self, m.Control, m.Cache)
		}
		return text
	}

	want := "self voter true 22, raft-b voter false 21, down voter false 20, new joining false 00, client client false 10, " +
		"raft-g client false 10, raft-h joining false 02, "
	if got := describe(h.Members()); got != want {
		t.Errorf("Members = %s\nwant %s", got, want)
	}
	if got, want := describe(h.LiveMembers()), "self voter true 22, new joining false 00, client client false 10, "; got != want {
		t.Errorf("LiveMembers = %s\nwant %s", got, want)
	}
	if got := h.Name("d") + " " + h.Name("x"); got != "removed x" {
		t.Errorf("names of a removed and an unknown node = %s", got)
	}
}
