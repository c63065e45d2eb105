package clusterhealth

import (
	"strings"
	"testing"

	"github.com/cohortd/cohort/api"
)

func TestCheckDrainRefusesRequiredNodeOfDegradedCluster(t *testing.T) {
	down := api.Problem{Kind: "node-down", Node: "n3", Severity: api.Degraded}
	slow := api.Problem{Kind: "disk-slow", Node: "n1", Severity: api.Degraded}
	noLord := api.Problem{Kind: "no-lord", Node: "n1", Severity: api.Unavailable}
	for name, c := range map[string]struct {
		problems    []api.Problem
		requiredFor []string
		want        string // part of the error; "" if the drain is allowed
	}{
		"healthy with two voters":  {nil, []string{"raft group control"}, ""},
		"degraded, not required":   {[]api.Problem{down}, nil, ""},
		"no quorum":                {[]api.Problem{{Kind: "no-quorum", Node: "n1"}, down}, []string{"legion web"}, "n1 has no quorum"},
		"no lord only":             {[]api.Problem{noLord}, []string{"raft group control"}, ""},
		"required by a legion":     {[]api.Problem{slow, down}, []string{"legion web"}, "(node-down on n3), and stopping n1 would lose the quorum of legion web"},
		"degraded and has no lord": {[]api.Problem{noLord, down}, []string{"raft group control"}, "quorum of raft group control"},
	} {
		err := CheckDrain(api.Health{Problems: c.problems, Nodes: []api.NodeHealth{{Name: "n1", ID: "id1", RequiredFor: c.requiredFor}}}, "id1")
		if (err == nil) != (c.want == "") || err != nil && !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: CheckDrain = %v, want %q", name, err, c.want)
		}
		if err != nil && (err.(*api.Error).Kind == api.NoQuorum) != (name == "no quorum") {
			t.Errorf("%s: the error has the kind %s", name, err.(*api.Error).Kind)
		}
	}
}

func TestCandidatesExcludeMembersThatCannotBeLord(t *testing.T) {
	nodes := healthyNodes(5)
	eachLegion(nodes, func(l *Legion) { l.Members[0].Ineligible = true })
	nodes[1].Alive = false
	nodes[2].Draining = true // gossip is ahead of the reports
	if got := strings.Join(assess(nodes, "").Legions[0].Candidates, " "); got != "n4 n5" {
		t.Errorf("candidates are %q, want n4 and n5", got)
	}
}
