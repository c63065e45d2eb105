//go:build integration

package failover

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/e2e/heartbeat"
	"github.com/cohortd/cohort/e2e/internal/docpage"
	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/e2e/internal/httpcheck"
	"github.com/cohortd/cohort/e2e/internal/safety"
	"github.com/cohortd/cohort/internal/testenv"
)

// startLegionExample runs examples/legion.ini on three nodes with valor 30, 20 and 10. All nodes use the same memcached
// ports and pidfile, so a second copy could not start unnoticed.
func startLegionExample(t *testing.T) *harness.Cluster {
	testenv.RequireProgram(t, "memcached")
	dir := t.TempDir()
	for _, d := range []string{filepath.Dir(dir), dir} { // memcached writes its pidfile as the user nobody
		if err := os.Chmod(d, 0o777|os.ModeSticky); err != nil {
			t.Fatal(err)
		}
	}

	ini := docpage.Example(t, "legion.ini",
		"\nlegion = legion1 100", "",
		"/tmp/cohort-legion1-memcached.pid", dir+"/memcached.pid", "11311", strconv.Itoa(testenv.FreePort(t)), "11312", strconv.Itoa(testenv.FreePort(t)))
	c := harness.NewCluster(t, 3, ini, func(i int) []string {
		return []string{"--legion", fmt.Sprintf("legion1 %d", 30-10*i), "--legion-preempt-delay", "legion1 0"}
	})

	c.StartAll()
	c.WaitReady()
	return c
}

// awaitMemcachedsOn waits until both memcached daemons run on lord and none on another node.
func awaitMemcachedsOn(c *harness.Cluster, lord *harness.Node) {
	c.T.Helper()
	harness.WaitUntil(c.T, "two memcacheds on "+lord.Name+" and none elsewhere", func() bool {
		ds := memcacheds(c)
		return len(ds) == 2 && ds[0].Node == lord.Name && ds[1].Node == lord.Name
	})
}

func memcacheds(c *harness.Cluster) []harness.Process {
	return slices.DeleteFunc(c.Daemons(), func(m harness.Process) bool {
		return !strings.Contains(m.Command, "memcached") || strings.Contains(m.Command, "sh -c")
	})
}

// TestLegionExampleMovesDaemonsWithLord kills, stops and drains the lord in turn. Each time, both memcached daemons
// must move to the next node, with one copy each and no orphans.
func TestLegionExampleMovesDaemonsWithLord(t *testing.T) {
	c := startLegionExample(t)
	stop := c.WatchEpochOverlap()
	n1, n2, n3 := c.Nodes[0], c.Nodes[1], c.Nodes[2]
	c.WaitLord()
	harness.WaitUntil(t, "the node with the highest valor is lord", func() bool { return c.Lord() == n1 })
	awaitMemcachedsOn(c, n1)
	first := c.Epoch(n1)

	n1.Kill()
	awaitMemcachedsOn(c, n2)
	if now := c.Epoch(n2); now <= first {
		t.Errorf("epoch %d after the lord was killed, want more than %d", now, first)
	}

	n1.Start()
	c.WaitReady()
	harness.WaitUntil(t, "the node with the highest valor is lord again", func() bool { return c.Lord() == n1 })
	awaitMemcachedsOn(c, n1)

	n1.Stop()
	if left := slices.DeleteFunc(c.Processes(), func(m harness.Process) bool { return m.Node != n1.Name }); len(left) > 0 {
		t.Errorf("%s stopped and left %v", n1.Name, left)
	}
	awaitMemcachedsOn(c, n2)

	if out, code := c.Cohort("drain", "--force", "--data", n2.Data); code != 0 { // n1 is down
		t.Errorf("drain exited with %d: %s", code, out)
	}
	harness.WaitUntil(t, "n3 replaces the drained lord", func() bool { return c.Lord() == n3 })
	awaitMemcachedsOn(c, n3)

	if out, code := c.Cohort("drain", "--off", "--data", n2.Data); code != 0 {
		t.Errorf("drain --off exited with %d: %s", code, out)
	}
	harness.WaitUntil(t, "n2 is lord again", func() bool { return c.Lord() == n2 })
	awaitMemcachedsOn(c, n2)
	if out, code := c.Cohort("step-down", "legion1", "--data", n2.Data); code != 0 {
		t.Errorf("step-down exited with %d: %s", code, out)
	}
	harness.WaitUntil(t, "n3 is lord after the step-down", func() bool { return c.Lord() == n3 })

	stop()
	for _, p := range []*harness.Node{n2, n3} {
		p.Stop()
	}
	if left := c.Processes(); len(left) > 0 {
		t.Errorf("all nodes stopped and left %v", left)
	}
}

// TestFailoverTimeAfterKill measures the time from kill -9 of the lord until its daemons run on another node, with the
// raft leader of the control group on the lord and elsewhere. The limit is two seconds. docs/internals/performance.md quotes the
// results.
func TestFailoverTimeAfterKill(t *testing.T) {
	c := startLegionExample(t)
	stop := c.WatchEpochOverlap()
	defer stop()
	rounds := 2
	if harness.IsLong(t) {
		rounds = 10
	}

	for _, onLord := range []bool{false, true} {
		var times []time.Duration
		for range rounds {
			lord := c.Nodes[0]
			c.WaitReady()
			harness.WaitUntil(t, "the node with the highest valor is lord", func() bool { return c.Lord() == lord })
			awaitMemcachedsOn(c, lord)

			placeLeader(c, lord, onLord)
			lord.Kill()
			start := heartbeat.Now()
			harness.WaitUntil(t, "both daemons run elsewhere", func() bool {
				ds := memcacheds(c)
				return len(ds) == 2 && ds[0].Node == ds[1].Node && ds[0].Node != lord.Name
			})

			ended := heartbeat.Now()
			took := ended - start
			times = append(times, took)
			if limit := safety.ReleaseFailoverBound.During(start, ended); took > limit {
				t.Errorf("leader on the lord %t: %s until the daemons ran elsewhere, want at most %s", onLord, took, limit)
			}
			lord.Start()
		}

		slices.Sort(times)
		t.Logf("leader on the lord %t: kill -9 of the lord's process until both daemons run elsewhere: median %s, maximum %s of %d",
			onLord, times[len(times)/2].Round(time.Millisecond), times[len(times)-1].Round(time.Millisecond), len(times))
	}
}

// placeLeader waits until the raft leader of the control group is on the lord, or is not. A lord eventually transfers
// that leadership away, so to move it there placeLeader restarts whichever other node leads.
func placeLeader(c *harness.Cluster, lord *harness.Node, on bool) {
	c.T.Helper()
	harness.WaitUntil(c.T, fmt.Sprintf("the control leader on the lord: %t", on), func() bool {
		leader := c.Leader("control")
		if leader == nil {
			return false
		}

		if on && leader != lord {
			leader.Kill()
			leader.Start()
			c.WaitReady()
			awaitCounted(leader)
			leader = c.Leader("control")
		}
		return leader != nil && (leader == lord) == on && c.Lord() == lord
	})
}

// awaitCounted waits for the second after a restart in which a node need not count toward the majority. The failure of another
// node in that time is a second fault, to which the bound of a failover does not apply.
func awaitCounted(n *harness.Node) {
	n.Cluster.T.Helper()
	harness.WaitUntil(n.Cluster.T, n.Name+" has run for a second", func() bool {
		s, err := n.Status()
		return err == nil && s.Uptime >= time.Second
	})
}

// TestPausedLordLosesDaemonsBeforeFailover checks that the daemons of a lord stopped by SIGSTOP exit before another
// node starts them, and that the old epoch never resumes.
func TestPausedLordLosesDaemonsBeforeFailover(t *testing.T) {
	c := startLegionExample(t)
	stop := c.WatchEpochOverlap()
	n1, n2 := c.Nodes[0], c.Nodes[1]
	harness.WaitUntil(t, "the node with the highest valor is lord", func() bool { return c.Lord() == n1 })
	awaitMemcachedsOn(c, n1)

	n1.Signal(syscall.SIGSTOP)
	harness.WaitUntil(t, "n2 is lord", func() bool {
		s, err := n2.Status()
		return err == nil && s.Legions[0].IsLord
	})
	awaitMemcachedsOn(c, n2)

	n1.Signal(syscall.SIGCONT)
	harness.WaitUntil(t, "the node with the highest valor is lord again", func() bool { return c.Lord() == n1 })
	awaitMemcachedsOn(c, n1)
	stop()
}

// TestWrongLegionSecretExcludesNode checks that a node with the right cluster secret but the wrong legion secret never
// becomes lord, and that its vote does not count.
func TestWrongLegionSecretExcludesNode(t *testing.T) {
	c := harness.NewCluster(t, 3, "[cohort]\n", func(i int) []string {
		secret := "right"
		if i == 0 {
			secret = "wrong"
		}
		return []string{"--legion", fmt.Sprintf("l %d bf-cbc:%s", 30-10*i, secret), "--legion-preempt-delay", "l 0"}
	})

	c.StartAll()
	c.WaitReady()
	harness.WaitUntil(t, "the best node with the right secret is lord", func() bool { return c.Lord() == c.Nodes[1] })
	harness.WaitUntil(t, "the lord counts 2 votes of 2 members", func() bool {
		s, err := c.Nodes[1].Status()
		return err == nil && s.Legions[0].Votes == 2 && len(s.Legions[0].Members) == 2
	})

	// With one valid member left, the quorum of 2 cannot be met regardless of the third node's vote.
	c.Nodes[1].Kill()
	n3, n1 := c.Nodes[2], c.Nodes[0]
	start := time.Now()
	harness.WaitUntil(t, "ten seconds without a lord", func() bool {
		for _, p := range []*harness.Node{n1, n3} {
			if s, err := p.Status(); err == nil && len(s.Legions) > 0 && s.Legions[0].IsLord {
				t.Fatalf("%s is lord without a quorum of votes", p.Name)
			}
		}
		return time.Since(start) > 10*time.Second
	})
}

// TestClusterRestartKeepsState restarts all nodes on new ports and checks that identities and counters persist and that
// epochs increase. It then wipes one node, which must rejoin with a new identity without losing acknowledged writes.
func TestClusterRestartKeepsState(t *testing.T) {
	c := harness.NewCluster(t, 3, "[cohort]\ncache2 = name=c,items=100\n", func(i int) []string {
		return []string{"--legion", fmt.Sprintf("l %d bf-cbc:abc", 30-10*i)}
	})
	c.StartAll()
	c.WaitReady()

	lord := c.WaitLord()
	epoch := c.Epoch(lord)
	for i := range 30 {
		if _, err := c.Nodes[i%3].Cache(api.CacheRequest{Verb: "inc", Key: "visits"}); err != nil {
			t.Fatal(err)
		}
	}

	ids := map[string]string{}
	for _, p := range c.Nodes {
		s, err := p.Status()
		if err != nil {
			t.Fatal(err)
		}
		ids[p.Name] = s.ID
	}

	for _, p := range c.Nodes {
		p.Stop()
	}
	for _, p := range c.Nodes {
		p.Gossip, p.HTTP = testenv.FreeAddr(t), testenv.FreeAddr(t)
	}

	c.StartAll()
	c.WaitReady()
	for _, p := range c.Nodes {
		if s, err := p.Status(); err != nil || s.ID != ids[p.Name] || s.Incarnation != 2 {
			t.Errorf("%s has ID %s and incarnation %d (%v), want %s and incarnation 2", p.Name, s.ID, s.Incarnation, err, ids[p.Name])
		}
	}

	c.WantVisits(30)
	if now := c.Epoch(c.WaitLord()); now <= epoch {
		t.Errorf("epoch %d after the restart, want more than %d", now, epoch)
	}

	lost := c.Nodes[2]
	lost.Kill()
	if err := os.RemoveAll(lost.Data); err != nil {
		t.Fatal(err)
	}

	lost.Start()
	c.WaitReady()
	harness.WaitUntil(t, "the new identity replaces the old one as a voter", func() bool {
		s, err := c.Nodes[0].Status()
		if err != nil {
			return false
		}

		for _, g := range s.RaftGroups {
			if len(g.Voters) != 3 || len(g.NonVoters) != 0 || !slices.Contains(g.Voters, lost.Name) {
				return false
			}
		}
		return true
	})
	if s, err := lost.Status(); err != nil || s.ID == ids[lost.Name] {
		t.Errorf("%s came back as %s (%v), want a new identity", lost.Name, s.ID, err)
	}
	c.WantVisits(30)

	// The new voter counts toward the quorum: writes succeed with another node down.
	c.Nodes[0].Kill()
	if _, err := lost.Cache(api.CacheRequest{Verb: "inc", Key: "visits"}); err != nil {
		t.Errorf("a write with the new voter and one other: %v", err)
	}
}

// TestMinorityHasNoLordAndRejectsWrites checks that a node without a quorum is not lord, and fails writes within its
// deadline with exit code 4.
func TestMinorityHasNoLordAndRejectsWrites(t *testing.T) {
	c := harness.NewCluster(t, 3, "[cohort]\ncache2 = name=c,items=100\nroute-run = cacheinc:key=n\nroute-run = return:200\n", func(i int) []string {
		return []string{"--legion", fmt.Sprintf("l %d bf-cbc:abc", 30-10*i)}
	})
	c.StartAll()
	c.WaitReady()

	c.WaitLord()
	left := c.Nodes[0]
	c.Nodes[1].Kill()
	c.Nodes[2].Kill()
	harness.WaitUntil(t, "the remaining node is not lord", func() bool {
		s, err := left.Status()
		return err == nil && !s.Legions[0].IsLord && s.Legions[0].ValidFor == 0
	})

	start := heartbeat.Now()
	out, code := c.Cohort("cache", "inc", "x", "--data", left.Data)
	if code != 4 || !strings.Contains(out, "quorum") {
		t.Errorf("cohort cache inc without a quorum = %d, %q; want 4 and a reason", code, out)
	}

	ended := heartbeat.Now()
	if took, limit := ended-start, (safety.TimeBound{Wait: 5500 * time.Millisecond, Work: 1500 * time.Millisecond}).During(start, ended); took > limit {
		t.Errorf("the command took %s, want at most %s", took, limit)
	}
	if _, code := c.Cohort("status", "--data", left.Data); code != 4 {
		t.Errorf("cohort status without a quorum = %d, want 4", code)
	}
	if got := httpcheck.GetStatus(left.HTTP); got != 503 {
		t.Errorf("request that increments a counter without a quorum: status %d, want 503", got)
	}
}
