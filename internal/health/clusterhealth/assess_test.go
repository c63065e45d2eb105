package clusterhealth

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/internal/host"
	"github.com/cohortd/cohort/internal/testenv"
)

// healthyNodes returns n voters as n1 sees them. The last one leads both raft groups and is lord of the legion web.
func healthyNodes(n int) (nodes []observed) {
	var ids []string
	for i := range n {
		ids = append(ids, fmt.Sprint("id", i+1))
	}
	last := ids[n-1]

	for i, id := range ids {
		r := &Report{Version: "v1", Legions: []Legion{{Name: "web", Lord: last, Epoch: 7, Quorum: n/2 + 1}}}
		for _, member := range ids {
			r.Legions[0].Members = append(r.Legions[0].Members, LegionMember{ID: member})
		}

		for _, name := range []string{"control", "cache"} {
			g := Group{Name: name, Term: 2, Leader: last, Voters: ids, SyncLatency: time.Millisecond}
			if id == last {
				for _, follower := range ids[:n-1] {
					g.Followers = append(g.Followers, Follower{ID: follower, Lag: 1, LastContact: 20 * time.Millisecond})
				}
			}
			r.Groups = append(r.Groups, g)
		}

		if id == last {
			r.Daemons = []Daemon{{Name: "app", Legion: "web", Epoch: 7, State: "running"}}
		}
		nodes = append(nodes, observed{Member: host.Member{ID: id, Name: fmt.Sprint("n", i+1), Control: host.Voter, Self: i == 0, Alive: true}, report: r})
	}
	return nodes
}

func eachLegion(nodes []observed, change func(*Legion)) {
	for _, o := range nodes {
		change(&o.report.Legions[0])
	}
}

func loseLeader(o observed, leaderless bool) {
	for i := range o.report.Groups {
		g := &o.report.Groups[i]
		g.Leader, g.Leaderless, g.Followers = "", leaderless, nil
	}
}

// brief formats the state, the tolerance, and the kind and node of each problem.
func brief(h api.Health) string {
	parts := []string{fmt.Sprint(h.State, " ", h.FailureTolerance)}
	for _, p := range h.Problems {
		parts = append(parts, p.Kind+" "+p.Node)
	}
	return strings.Join(parts, ", ")
}

func TestAssessFindsProblemsAndTolerance(t *testing.T) {
	for _, tt := range []struct {
		name   string
		voters int
		change func(n []observed)
		want   string
	}{
		{"one voter", 1, func([]observed) {}, "healthy 0"},
		{"two voters", 2, func([]observed) {}, "healthy 0"},
		{"three voters", 3, func([]observed) {}, "healthy 1"},
		{"five voters", 5, func([]observed) {}, "healthy 2"},
		{"one of five is down", 5, func(n []observed) { n[1].Alive = false }, "degraded 1, node-down n2"},
		{"a stalled follower", 3, func(n []observed) { n[2].report.Groups[1].Followers[1].Stalled = 6 * time.Second }, "degraded 0, voter-not-replicating n2"},
		{"a leader that reaches no follower", 3, func(n []observed) {
			f := n[2].report.Groups[1].Followers
			f[0].Stalled, f[1].Stalled = 4*time.Second, 6*time.Second
		}, "degraded 0, voter-not-replicating n3"},
		{"a silent follower", 3, func(n []observed) { n[2].report.Groups[0].Followers[1].LastContact = 6 * time.Second }, "degraded 0, voter-not-replicating n2"},
		{"a follower that reloads", 3, func(n []observed) {
			n[2].report.Groups[0].Followers[1] = Follower{ID: "id2", Lag: 900, LastContact: 3 * time.Second, Stalled: 3 * time.Second}
			n[1].age, n[1].silent = 4*time.Second, 4*time.Second
		}, "healthy 1"},
		{"this voter has not reached the leader", 3, func(n []observed) { loseLeader(n[0], true) }, "degraded 0, voter-not-replicating n1"},
		{"a stalled disk", 3, func(n []observed) { n[1].report.Groups[0].SyncStalled = 3 * time.Second }, "degraded 0, disk-stalled n2"},
		{"a slow disk", 3, func(n []observed) { n[1].report.Groups[1].SyncLatency = 400 * time.Millisecond }, "degraded 1, disk-slow n2"},
		{"a starved node whose reports are late", 3, func(n []observed) {
			n[1].report.StarvedDelay = time.Second
			n[1].age, n[1].silent = 20*time.Second, 20*time.Second
		}, "degraded 0, cpu-starved n2"},
		{"a starved node and another node's slow disk", 3, func(n []observed) {
			n[1].report.StarvedDelay = time.Second
			n[2].report.Groups[1].SyncLatency = 400 * time.Millisecond
		}, "degraded 0, cpu-starved n2, disk-slow n3"},
		{"no reports", 3, func(n []observed) { n[1].age, n[1].silent = 9*time.Second, 9*time.Second }, "degraded 0, node-not-reporting n2"},
		{"peers that have not reported yet", 3, func(n []observed) { n[1].report, n[2].report = nil, nil }, "healthy 1"},
		{"an election", 3, func(n []observed) { loseLeader(n[0], false); loseLeader(n[1], false); loseLeader(n[2], false) }, "healthy 1"},
		{"an election that does not end", 3, func(n []observed) { loseLeader(n[0], true); loseLeader(n[1], true); loseLeader(n[2], true) }, "unavailable 0, no-quorum n1"},
		{"a majority is down", 3, func(n []observed) {
			loseLeader(n[0], false)
			n[1].Alive, n[2].Alive = false, false
		}, "unavailable 0, no-quorum n1, no-lord n1, node-down n2, node-down n3"},
		{"a legion needs all members", 3, func(n []observed) { eachLegion(n, func(l *Legion) { l.Quorum = 3 }) }, "healthy 0"},
		{"a legion has one candidate", 3, func(n []observed) {
			eachLegion(n, func(l *Legion) { l.Members[0].Ineligible, l.Members[1].Ineligible = true, true })
		}, "healthy 0"},
		{"this node has seen the lord leave", 3, func(n []observed) { n[0].report.Legions[0].Lord = "" }, "unavailable 1, no-lord n1"},
		{"a peer has not seen the new lord", 3, func(n []observed) { n[1].report.Legions[0] = Legion{Name: "web", Epoch: 6} }, "healthy 1"},
		{"another legion has no lord", 3, func(n []observed) {
			n[1].report.Legions = append(n[1].report.Legions, Legion{Name: "db", Quorum: 2, Reason: "n2 has 1 of the 2 required votes"})
		}, "unavailable 0, no-lord n1"},
		{"all members of a legion are down", 3, func(n []observed) {
			n[1].Alive, n[1].report.Legions = false, []Legion{{Name: "db", Lord: "id2", Quorum: 1}}
		}, "unavailable 0, no-lord n1, node-down n2"},
		{"a crash loop on the lord", 3, func(n []observed) {
			eachLegion(n, func(l *Legion) { l.Unhealthy = "daemon app: 3 failed runs in a row" })
			n[2].report.Daemons[0].Fault, n[2].report.Daemons[0].Failure = DaemonCrashLoop, "3 failed runs in a row"
		}, "unavailable 1, legion-unhealthy n3"},
		{"a former lord is held down", 3, func(n []observed) { eachLegion(n, func(l *Legion) { l.Members[1].HeldDown = true }) }, "degraded 1, standby-unhealthy n2"},
		{"a check fails on a standby", 3, func(n []observed) { eachLegion(n, func(l *Legion) { l.Members[0].CheckError = "exit status 1" }) }, "degraded 1, standby-unhealthy n1"},
		{"a failing daemon of no legion", 3, func(n []observed) {
			n[1].report.Daemons = []Daemon{{Name: "own", Fault: DaemonCrashLoop, Failure: "it exits"}}
		}, "degraded 1, daemon-crashloop n2"},
		{"a problem of a newer version, seen twice", 3, func(n []observed) {
			n[1].report.Problems = []host.Problem{{Kind: "future", Cause: "c", Remedy: "r"}}
			n[2].report.Problems = []host.Problem{{Kind: "future", Node: "n2", Cause: "c", Remedy: "r"}}
		}, "degraded 1, future n2"},
		{"a node that is down no longer reports problems", 3, func(n []observed) {
			n[1].Alive, n[1].report.Problems = false, []host.Problem{{Kind: "future", Node: "n1"}}
		}, "degraded 0, node-down n2"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			nodes := healthyNodes(tt.voters)
			tt.change(nodes)
			h := assess(nodes, "")
			if got := brief(h); got != tt.want {
				t.Errorf("assess = %s, want %s", got, tt.want)
			}

			for _, p := range h.Problems {
				if p.Cause == "" || p.Remedy == "" || strings.Contains(p.Cause+p.Remedy, "%!") || host.ProblemKind(p.Kind) == NoQuorum && !strings.Contains(p.Remedy, "`cohort recover`") {
					t.Errorf("problem lacks a usable cause or remedy: %+v", p)
				}
				if strings.Contains(tt.want, "no-quorum") && strings.Contains(p.Remedy, "cohort forget") {
					t.Errorf("remedy needs a quorum: %s", p.Remedy)
				}
			}
		})
	}
}

func TestAssessIgnoresClientThatIsDownUnlessItCanBeLord(t *testing.T) {
	client := observed{Member: host.Member{ID: "id4", Name: "c", Control: host.Nonvoter, Client: true}, report: &Report{Legions: []Legion{{Name: "web"}}}}
	if got := brief(assess(append(healthyNodes(3), client), "")); got != "healthy 1" {
		t.Errorf("assess = %s, want no problem", got)
	}
	client.report.Legions = []Legion{{Name: "web", CanBeLord: true}}
	if got := brief(assess(append(healthyNodes(3), client), "")); got != "degraded 1, node-down c" {
		t.Errorf("assess = %s, want the client to be down", got)
	}
}

func TestAssessGivesNoticeForDaemonsThatAreNotIsolated(t *testing.T) {
	nodes := healthyNodes(3)
	if got := assess(nodes, "").Legions[0].Notice; got != "" {
		t.Errorf("notice = %q, want none", got)
	}
	nodes[2].report.Daemons[0].NotIsolated = "the node lacks CAP_SYS_ADMIN"
	h := assess(nodes, "")
	want := "the daemons of legion web on n3 are not isolated in a PID namespace, because the node lacks CAP_SYS_ADMIN."
	if got := h.Legions[0].Notice; !strings.HasPrefix(got, want) || brief(h) != "healthy 1" {
		t.Errorf("assess = %s with the notice %q, want healthy and %q", brief(h), got, want)
	}
}

func TestAssessGivesNoticeForExternalSupervisorOfAnyMember(t *testing.T) {
	nodes := healthyNodes(3)
	nodes[2].report.Daemons[0].NotIsolated = "the node lacks CAP_SYS_ADMIN"
	nodes[1].report.Legions[0].Notice = "a lord hook starts a unit"
	h := assess(nodes, "")
	if got, want := h.Legions[0].Notice, "on n2, a lord hook starts a unit"; got != want || brief(h) != "healthy 1" {
		t.Errorf("assess = %s with the notice %q, want healthy and %q", brief(h), got, want)
	}
}

func TestAssessDescribesLegionOfOtherNodesAndRequiredNodes(t *testing.T) {
	nodes := healthyNodes(3)
	nodes[0].report.Legions = nil
	eachLegion(nodes[1:], func(l *Legion) { l.Members = l.Members[1:] })
	nodes[2].report.Groups[0].Followers[0] = Follower{ID: "id1", Lag: 40, Stalled: time.Minute}
	h := assess(nodes, "")
	if got, want := fmt.Sprint(h.Legions), "[{web n3 7 [n2 n3] [n2 n3] 2 0 [{app running  0}]  [] false false}]"; got != want {
		t.Errorf("legions = %s, want %s", got, want)
	}
	if n := h.Nodes[0]; n.State != api.NodeFaulty || len(n.RequiredFor) > 0 || *n.Groups[0].Lag != 40 || *n.Groups[0].SyncLatency != time.Millisecond {
		t.Errorf("n1 = %+v, want it faulty, not required, with its lag and sync latency", n)
	}
	if got, want := h.Nodes[1].RequiredFor, []string{"raft group control", "raft group cache", "legion web"}; !slices.Equal(got, want) {
		t.Errorf("n2 is required for %q, want %q", got, want)
	}
}

func TestAssessFindsNoProblemInStoppedLegion(t *testing.T) {
	nodes := healthyNodes(3)
	nodes[1].report.Legions[0].Maintenance = lord.Maintenance{Stopped: true, Seq: 1} // the other replicas are behind
	for name, change := range map[string]func(*Legion){
		"no lord":       func(l *Legion) { l.Lord = "" },
		"failing check": func(l *Legion) { l.Lord, l.Members[0].CheckError = "", "refused" },
	} {
		eachLegion(nodes, change)
		if h := assess(nodes, ""); h.State != api.Healthy || !h.Legions[0].Stopped {
			t.Errorf("%s: %s with %+v and %+v, want it healthy and stopped", name, h.State, h.Problems, h.Legions)
		}
	}
}

func TestReportFormatMatchesGolden(t *testing.T) {
	testenv.GoldenJSON(t, "report-barred", Report{
		Version: "v1.0.0", Sent: Timestamp{Wall: 12, Boot: 13, Calendar: 14}, StarvedDelay: 11, Reaches: []string{"id2"}, Departing: true,
		ServingFor: 17,
		Groups: []Group{{
			Name: "control", Term: 1, Leader: "id1", Voters: []string{"id1"}, Leaderless: true, LastContact: 15, SyncLatency: 2, SyncStalled: 3,
			Followers: []Follower{{ID: "id2", Lag: 4, LastContact: 5, Stalled: 6, Behind: 16, NeverCurrent: true}},
		}},
		Legions: []Legion{{
			CanBeLord: true, HasRoleCheck: true, RolePassedFor: 18, Barred: true, Name: "web", Lord: "id1", ExternalLord: "old", Epoch: 7, Quorum: 8, Reason: "reason", Blocked: true, Suspended: true, Ended: true,
			Unhealthy: "unhealthy", Notice: "notice", AwaitsCheck: true, Addresses: []string{"192.0.2.100/24"},
			Members:     []LegionMember{{ID: "id2", Ineligible: true, HeldDown: true, WasHeldDown: true, CheckError: "error"}},
			Maintenance: lord.Maintenance{Stopped: true, Paused: true, Seq: 10},
		}},
		Daemons:  []Daemon{{Name: "app", Legion: "web", Epoch: 7, State: "running", Health: "healthy", Restarts: 9, Fault: DaemonCrashLoop, Failure: "failure", NotIsolated: "reason"}},
		Problems: []host.Problem{{Kind: DiskSlow, Node: "n1", Subject: "subject", Cause: "cause", Remedy: "remedy"}},
	})
	testenv.GoldenExtends(t, "report-barred", "report-addresses")
	testenv.GoldenExtends(t, "report-addresses", "report")
}

func TestLegionToleratesNoMoreFailuresThanRaftGroups(t *testing.T) {
	nodes := healthyNodes(4)
	eachLegion(nodes, func(l *Legion) { l.Quorum = 2 })
	if got := assess(nodes, "").Legions[0].FailureTolerance; got != 1 {
		t.Errorf("tolerance with four voters = %d, want 1", got)
	}

	nodes[1].Alive = false
	if got := assess(nodes, "").Legions[0].FailureTolerance; got != 0 {
		t.Errorf("tolerance with three of four voters = %d, want 0", got)
	}
}
