package clusterhealth

import (
	"testing"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/host"
)

func newClient(name string) observed {
	member := host.Member{ID: name, Name: name, Control: host.Nonvoter, Client: true, Alive: true, Incarnation: 1}
	return observed{Member: member, report: &Report{}}
}

func TestOnlyScalingFaultsOfReplaceableClientsAreDelayed(t *testing.T) {
	inLegion := newClient("member")
	inLegion.report.Legions = []Legion{{Name: "web", CanBeLord: true}}
	nodes := append(healthyNodes(3), newClient("client"), newClient("n2"), inLegion)

	now := time.Now()
	for _, tt := range []struct {
		kind    host.ProblemKind
		node    string
		age     time.Duration
		delayed bool
	}{
		{NodeNotReporting, "client", clientGrace - time.Second, true},
		{CPUStarved, "client", 0, true},
		{NodeNotReporting, "client", clientGrace, false},
		{DaemonCrashLoop, "client", 0, false},
		{NoQuorum, "client", 0, false},
		{DiskSlow, "member", 0, false},
		{DiskSlow, "n2", 0, false},
		{TCPBlocked, "10.0.0.9:7400", 0, false},
	} {
		p := api.Problem{Kind: string(tt.kind), Node: tt.node, Since: now.Add(-tt.age)}
		if _, recent := splitClientFaults([]api.Problem{p}, nodes, now); (len(recent) == 1) != tt.delayed {
			t.Errorf("%+v: the delayed problems are %v", tt, recent)
		}
	}
}

func TestDownClientNeitherCausesNorHidesProblem(t *testing.T) {
	down := newClient("client")
	down.Alive = false
	down.report.StarvedDelay = time.Second
	nodes := append(healthyNodes(3), down)

	cache := &nodes[2].report.Groups[1]
	cache.Followers[0].Stalled = 4 * time.Second
	cache.Followers[1].Stalled = 6 * time.Second
	cache.Followers = append(cache.Followers, Follower{ID: down.ID, LastContact: time.Minute})
	if got, want := brief(assess(nodes, "")), "degraded 0, voter-not-replicating n3"; got != want {
		t.Errorf("health is %s, want %s", got, want)
	}
}
