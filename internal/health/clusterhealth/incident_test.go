package clusterhealth

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/cohortd/cohort/internal/host"
)

func TestIncidentsPutCauseBeforeConsequences(t *testing.T) {
	isolate := func(n []observed) {
		loseLeader(n[0], true)
		n[1].Alive, n[2].Alive = false, false
	}

	const lostData = "n2 has data of an existing cluster; start its nodes; if they have lost their data, use `cohort recover` on n2"
	for _, tt := range []struct {
		name    string
		voters  int
		waiting string
		change  func(n []observed)
		want    string // the title and the consequences of each incident
		cause   string // of the first
		recover bool
	}{
		{"a follower is down", 3, "", func(n []observed) { n[1].Alive = false }, "node-down on n2 []", "voter n2 is down or unreachable", false},
		{"the lord is down", 3, "", func(n []observed) { n[2].Alive = false }, "node-down on n3 [no-lord]", "voter n3 is down or unreachable", false},
		{"two of five are down", 5, "", func(n []observed) { n[1].Alive, n[2].Alive = false, false }, "node-down on n2 and n3 []", "n2 and n3 are down or unreachable", false},
		{"a node is down and the others are drained", 3, "", func(n []observed) {
			n[1].Alive = false
			eachLegion(n, func(l *Legion) {
				l.Lord, l.Reason, l.Members[0].Ineligible, l.Members[2].Ineligible = "", "drained", true, true
			})
		}, "no-lord (web) as seen from n1 [] | node-down on n2 []", "legion web has no lord: drained", false},
		{"a majority is down or cut off", 3, "", isolate, "node-down on n2 and n3 [no-quorum no-lord]", "n2 and n3 are down or unreachable", true},
		{"this node's TCP is blocked", 3, "", func(n []observed) {
			isolate(n)
			n[0].report.Groups[0].MajorityRunning, n[0].report.Groups[1].MajorityRunning = true, true
			n[0].report.Problems = PeerFault{Kind: TCPBlocked, Self: "n1", Peers: []string{"n2", "n3"}}.Problems()
		}, "tcp-blocked on n1 [node-down node-down no-quorum no-lord]", "TCP is blocked between n1 and n2, n3, although UDP works", false},
		{"a stalled disk stops replication", 3, "", func(n []observed) {
			n[1].report.Groups[0].SyncStalled, n[2].report.Groups[0].Followers[1].Stalled = 7*time.Second, 7*time.Second
		}, "disk-stalled on n2 [voter-not-replicating]", "a write to the raft log of n2 has not returned for 7s", false},
		{"an election does not end", 3, "", func(n []observed) {
			for _, o := range n {
				loseLeader(o, true)
			}
		}, "no-quorum as seen from n1 []", "n1 has no quorum (2 of the 3 voters must be running and connected), " +
			"so it cannot elect lords or grant locks, and cannot update the shared caches and limits", true},
		{"no cluster yet", 1, "waiting for 3 nodes; found: n1", func([]observed) {}, "no-cluster on n1 []", "there is no cluster yet: waiting for 3 nodes; found: n1", false},
		{"no cluster after a loss of data", 1, lostData, func([]observed) {}, "no-cluster on n1 []", "there is no cluster yet: n2 has data of an existing cluster; start its nodes", true},
		{"certificates", 3, "", func(n []observed) {
			for _, o := range n {
				o.report.Problems = []host.Problem{{Kind: CertificateMissing, Subject: "a.example", Cause: "none for a.example", Remedy: "r"}}
			}
			n[1].report.Problems = append(n[1].report.Problems, host.Problem{Kind: CertificateMissing, Subject: "b.example", Cause: "none for b.example", Remedy: "r"})
		}, "certificate-missing (a.example) on n1, n2 and n3 [] | certificate-missing (b.example) on n2 []", "none for a.example", false},
	} {
		t.Run(tt.name, func(t *testing.T) {
			nodes := healthyNodes(tt.voters)
			tt.change(nodes)
			h := assess(nodes, tt.waiting)
			incidents := Incidents(h.Problems)
			var got []string

			for _, in := range incidents {
				var kinds []string
				for _, c := range in.Consequences {
					kinds = append(kinds, c.Kind)
				}
				if got = append(got, fmt.Sprint(in.Title, " ", kinds)); in.Remedy == "" {
					t.Errorf("%s has no remedy", in.Title)
				}
			}

			first := incidents[0]
			if strings.Join(got, " | ") != tt.want || first.Cause != tt.cause || first.Severity != h.State {
				t.Errorf("incidents = %q, the first %s because %q; want %s, %s, %q", got, first.Severity, first.Cause, tt.want, h.State, tt.cause)
			}

			mentions := strings.Count(fmt.Sprint(incidents), "cohort recover")
			advised := strings.Contains(first.LastResort, "cohort recover") && strings.Contains(first.LastResort, "can lose recent writes")
			if advised != tt.recover || mentions > 1 || mentions == 1 && !advised {
				t.Errorf("incidents = %+v; want cohort recover once, as the last resort: %v", incidents, tt.recover)
			}
		})
	}
}
