package main

import (
	"bytes"
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spf13/cobra"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/health/clusterhealth"
)

func TestStatusExitCodeFollowsHealth(t *testing.T) {
	problems := []api.Incident{{Cause: "first"}, {Cause: "second"}}
	for want, s := range map[int][]api.Status{
		0: {{Health: api.Health{State: api.Healthy}}, {}},
		5: {{Health: api.Health{State: api.Degraded, Incidents: problems}}},
		4: {{Health: api.Health{State: api.Unavailable, Incidents: problems}}},
	} {
		for _, s := range s {
			if got := exitCode(statusError(s)); got != want {
				t.Errorf("exit code for %+v = %d, want %d", s.Health, got, want)
			}
		}
	}
}

func TestStatusShowsProblemsNodesAndLegions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		replica := func(lag uint64, contact, sync time.Duration) []api.ReplicaHealth {
			return []api.ReplicaHealth{{Group: "control"}, {Group: "cache", Lag: &lag, LastContact: &contact, SyncLatency: &sync}}
		}
		required := []string{"raft group control"}

		s := api.Status{Node: "n1", Cluster: "c", Version: "v1.0.0", Incarnation: 1, Health: api.Health{
			State: api.Degraded,
			Incidents: clusterhealth.Incidents([]api.Problem{{
				Kind: "disk-stalled", Node: "n3", Since: time.Now().Add(-12 * time.Second), Cause: "a write has not returned",
				Remedy: "check the volume of the data directory; if it is lost, run `cohort forget n3` elsewhere",
			}}),
			Nodes: []api.NodeHealth{
				{Name: "n1", Self: true, Address: "10.0.0.1:7400", State: api.NodeOK, Role: "voter", Version: "v1.0.0", RequiredFor: required, Groups: replica(0, 0, 1234*time.Microsecond)},
				{Name: "n2", Address: "10.0.0.2:7400", State: api.NodeOK, Role: "voter", RequiredFor: required},
				{Name: "n3", Address: "10.0.0.3:7400", State: api.NodeFaulty, Role: "voter", Version: "v1.0.0", Groups: replica(310, 25*time.Millisecond, 14*time.Second)},
			},
			Legions: []api.LegionHealth{{Name: "web", Lord: "n2", Epoch: 4, Members: []string{"n2", "n3"}, Quorum: 2, Daemons: []api.DaemonHealth{{Name: "app", State: "running"}}}},
		}}

		var out bytes.Buffer
		cmd := &cobra.Command{}
		cmd.SetOut(&out)
		if err := new(cli).show(cmd, s, func(w io.Writer) { printStatus(w, s, false) }); err != nil {
			t.Fatal(err)
		}

		want := strings.ReplaceAll(`health   DEGRADED, 1 problem; no node may fail (the quorum needs n1, n2)
node n1  running, up 0s, start 1, cohort v1.0.0
cluster  c

PROBLEM  disk-stalled on n3, for 12s
cause    a write has not returned
remedy   check the volume of the data directory; if it is lost, run
         'cohort forget n3' elsewhere

NODE       ADDRESS        STATE   ROLE   LAG  CONTACT  DISK SYNC  VERSION
n1 (self)  10.0.0.1:7400  ok      voter  0    0ms      1.2ms      v1.0.0
n2         10.0.0.2:7400  ok      voter  -    -        -          -
n3         10.0.0.3:7400  FAULTY  voter  310  25ms     14s        v1.0.0

LEGION  LORD  EPOCH  MEMBERS UP  QUORUM  MAY FAIL  DAEMONS
web     n2    4      n2 n3       2       0         app running
`, "'", "`")

		if out.String() != want {
			t.Errorf("status is\n%s\nwant\n%s", &out, want)
		}
	})
}

func TestStatusShowsAtMostTenLocks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		since := time.Now().Add(-time.Minute)
		locks := []api.Lock{
			{Name: "beat", Required: true, State: api.LockRunning, Holder: "n2", Since: since, WaitingNodes: []string{"n1", "n3"}},
			{Name: "mail", Required: true, State: api.LockFree},
			{Name: "backup", State: api.LockInHold, Holder: "n1", Since: since},
		}
		const header = "LOCK\tHOLDER\tHELD FOR\tWAITING\tREQUIRED\n"
		const free = "mail\tNONE\t-\t-\tyes\n"

		for _, tt := range []struct {
			list api.LockList
			want string
		}{
			{api.LockList{Locks: locks}, "beat\tn2\t1m0s\tn1 n3\tyes\n" + free + "backup\tn1 (min-hold)\t1m0s\t-\tno\n"},
			{api.LockList{Locks: locks[:1], Stale: true}, "beat\tn2 (last known)\t-\tn1 n3\tyes\n"},
			{api.LockList{Locks: slices.Repeat(locks[1:2], 11), Omitted: 2}, strings.Repeat(free, 10) + "and 3 more locks; `cohort locks` lists all\n"},
		} {
			var out bytes.Buffer
			printStatus(&out, api.Status{Locks: tt.list}, false)
			if !strings.HasSuffix(out.String(), header+tt.want) {
				t.Errorf("status is\n%s\nwant it to end with\n%s", &out, header+tt.want)
			}
		}
	})
}

// statusWithClients returns the status of the voter n1 with healthy clients from n2 on. The lag of each is its number.
func statusWithClients(clients int) api.Status {
	s := api.Status{RaftGroups: []api.RaftGroup{{Name: "cache", Leader: "n1", Voters: []string{"n1"}}}}
	s.Health.Nodes = []api.NodeHealth{{Name: "n1", Role: "voter", State: api.NodeOK}}
	for i := 2; i < 2+clients; i++ {
		name := fmt.Sprint("n", i)
		s.RaftGroups[0].NonVoters = append(s.RaftGroups[0].NonVoters, name)
		s.Health.Nodes = append(s.Health.Nodes, api.NodeHealth{
			Name: name, Role: "client", State: api.NodeOK, Version: "v1", Groups: []api.ReplicaHealth{{Lag: new(uint64(i))}},
		})
	}
	return s
}

func TestStatusFoldsMoreThanFiveHealthyClients(t *testing.T) {
	tables := func(s api.Status) string {
		return alignColumns(func(w io.Writer) {
			printNodeHealth(w, s)
			fmt.Fprintln(w)
			printGroups(w, s)
		})
	}

	for clients, folds := range map[int]bool{5: false, 6: true} {
		if got := tables(statusWithClients(clients)); strings.Contains(got, "n2") == folds {
			t.Errorf("with %d clients, the tables are\n%s", clients, got)
		}
	}

	s := statusWithClients(30)
	s.Health.Nodes[1].State = api.NodeDown
	s.Health.Nodes[2].Draining = true
	s.Health.Nodes[3].Version = "v2"
	s.Health.Nodes[30].State = api.NodeFaulty
	s.Health.Problems = []api.Problem{{Kind: "clock-skew", Node: "n10"}}
	want := `NODE        ADDRESS           STATE     ROLE    LAG  CONTACT  DISK SYNC  VERSION
n1          -                 ok        voter   -    -        -          -
n2          -                 DOWN      client  2    -        -          v1
n3          -                 draining  client  3    -        -          v1
n10         -                 ok        client  10   -        -          v1
n31         -                 FAULTY    client  31   -        -          v1
26 clients  (cohort members)  ok        client  30   -        -          v1, v2

GROUP  LEADER  VOTERS  NON-VOTERS                  TERM  APPLIED  OPS  BATCHES
cache  n1      n1      n2 n3 n10 n31 + 26 clients  0     0        0    0
`
	if got := tables(s); got != want {
		t.Errorf("got\n%s\nwant\n%s", got, want)
	}
}

func TestStatusFoldsClientsThatAreArbiters(t *testing.T) {
	s := statusWithClients(7)
	s.Health.Nodes[0].Name = "voter"
	s.Health.Legions = []api.LegionHealth{{Name: "jobs", Lord: "voter", Members: []string{"voter"}}}
	s.Legions = []api.Legion{{Name: "jobs", Lord: "voter"}}
	for _, n := range s.Health.Nodes {
		m := api.LegionMember{Node: n.Name, Arbiter: true, Vote: "voter"}
		if n.Name == "voter" || n.Name == "n2" {
			m = api.LegionMember{Node: n.Name, Valor: 1, Vote: "voter"}
		}
		s.Legions[0].Members = append(s.Legions[0].Members, m)
		if n.Role == "client" {
			s.Health.Legions[0].Members = append(s.Health.Legions[0].Members, n.Name)
		}
	}

	got := strings.Join(strings.Fields(alignColumns(func(w io.Writer) {
		printLegionHealth(w, s)
		printLegions(w, s)
	})), " ")
	for _, want := range []string{"voter + 7 clients", "NOTE voter 1 voter n2 1 voter 6 clients 0 voter arbiter"} {
		if !strings.Contains(got, want) {
			t.Errorf("got %q, want it to contain %q", got, want)
		}
	}
}

func TestStatusPrintsNameOfEachNotice(t *testing.T) {
	var out strings.Builder
	printStatus(&out, api.Status{Notices: []api.Notice{{Kind: "clients-down", Message: "gw is down"}, {Kind: "lame-duck", Message: "not ready"}}}, false)
	const want = "notice   clients-down\n         gw is down\nnotice   lame-duck\n         not ready\n"
	if !strings.Contains(out.String(), want) {
		t.Errorf("the output lacks %q:\n%s", want, &out)
	}
}
