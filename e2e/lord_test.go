//go:build integration

package e2e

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
	"github.com/cohortd/cohort/internal/testenv"
)

// startLegionExample runs examples/legion.ini on three nodes with valor 30, 20 and 10. All nodes use the same memcached
// ports and pidfile, so a second copy could not start unnoticed.
func startLegionExample(t *testing.T) *testCluster {
	testenv.RequireProgram(t, "memcached")
	dir := t.TempDir()
	for _, d := range []string{filepath.Dir(dir), dir} { // memcached writes its pidfile as the user nobody
		if err := os.Chmod(d, 0o777|os.ModeSticky); err != nil {
			t.Fatal(err)
		}
	}

	ini := exampleConfig(t, "legion.ini",
		"\nlegion = legion1 100", "",
		"/tmp/cohort-legion1-memcached.pid", dir+"/memcached.pid", "11311", strconv.Itoa(testenv.FreePort(t)), "11312", strconv.Itoa(testenv.FreePort(t)))
	c := newTestCluster(t, 3, ini, func(i int) []string {
		return []string{"--legion", fmt.Sprintf("legion1 %d", 30-10*i), "--legion-preempt-delay", "legion1 0"}
	})

	c.startAll()
	c.awaitReady()
	return c
}

// awaitMemcachedsOn waits until both memcached daemons run on lord and none on another node.
func (c *testCluster) awaitMemcachedsOn(lord *nodeProcess) {
	c.t.Helper()
	waitUntil(c.t, "two memcacheds on "+lord.name+" and none elsewhere", func() bool {
		ds := c.memcacheds()
		return len(ds) == 2 && ds[0].node == lord.name && ds[1].node == lord.name
	})
}

func (c *testCluster) memcacheds() []clusterProcess {
	return slices.DeleteFunc(c.daemons(), func(m clusterProcess) bool {
		return !strings.Contains(m.command, "memcached") || strings.Contains(m.command, "sh -c")
	})
}

// TestLegionExampleMovesDaemonsWithLord kills, stops and drains the lord in turn. Each time, both memcached daemons
// must move to the next node, with one copy each and no orphans.
func TestLegionExampleMovesDaemonsWithLord(t *testing.T) {
	c := startLegionExample(t)
	stop := c.watchEpochOverlap()
	n1, n2, n3 := c.nodes[0], c.nodes[1], c.nodes[2]
	c.waitLord()
	waitUntil(t, "the node with the highest valor is lord", func() bool { return c.lord() == n1 })
	c.awaitMemcachedsOn(n1)
	first := c.epoch(n1)

	n1.kill()
	c.awaitMemcachedsOn(n2)
	if now := c.epoch(n2); now <= first {
		t.Errorf("epoch %d after the lord was killed, want more than %d", now, first)
	}

	n1.start()
	c.awaitReady()
	waitUntil(t, "the node with the highest valor is lord again", func() bool { return c.lord() == n1 })
	c.awaitMemcachedsOn(n1)

	n1.stop()
	if left := slices.DeleteFunc(c.processes(), func(m clusterProcess) bool { return m.node != n1.name }); len(left) > 0 {
		t.Errorf("%s stopped and left %v", n1.name, left)
	}
	c.awaitMemcachedsOn(n2)

	if out, code := c.cohort("drain", "--force", "--data", n2.data); code != 0 { // n1 is down
		t.Errorf("drain exited with %d: %s", code, out)
	}
	waitUntil(t, "n3 replaces the drained lord", func() bool { return c.lord() == n3 })
	c.awaitMemcachedsOn(n3)

	if out, code := c.cohort("drain", "--off", "--data", n2.data); code != 0 {
		t.Errorf("drain --off exited with %d: %s", code, out)
	}
	waitUntil(t, "n2 is lord again", func() bool { return c.lord() == n2 })
	c.awaitMemcachedsOn(n2)
	if out, code := c.cohort("step-down", "legion1", "--data", n2.data); code != 0 {
		t.Errorf("step-down exited with %d: %s", code, out)
	}
	waitUntil(t, "n3 is lord after the step-down", func() bool { return c.lord() == n3 })

	stop()
	for _, p := range []*nodeProcess{n2, n3} {
		p.stop()
	}
	if left := c.processes(); len(left) > 0 {
		t.Errorf("all nodes stopped and left %v", left)
	}
}

func (c *testCluster) epoch(p *nodeProcess) uint64 {
	c.t.Helper()
	s, err := p.status()
	if err != nil || len(s.Legions) == 0 {
		c.t.Fatalf("status of %s: %v", p.name, err)
	}
	return s.Legions[0].Epoch
}

// TestFailoverTimeAfterKill measures the time from kill -9 of the lord until its daemons run on another node, with the
// raft leader of the control group on the lord and elsewhere. The limit is two seconds. docs/internals/failover.md quotes the
// results.
func TestFailoverTimeAfterKill(t *testing.T) {
	c := startLegionExample(t)
	stop := c.watchEpochOverlap()
	defer stop()
	rounds := 2
	if isLong(t) {
		rounds = 10
	}

	for _, onLord := range []bool{false, true} {
		var times []time.Duration
		for range rounds {
			lord := c.nodes[0]
			c.awaitReady()
			waitUntil(t, "the node with the highest valor is lord", func() bool { return c.lord() == lord })
			c.awaitMemcachedsOn(lord)

			c.placeLeader(lord, onLord)
			lord.kill()
			start := heartbeat.Now()
			waitUntil(t, "both daemons run elsewhere", func() bool {
				ds := c.memcacheds()
				return len(ds) == 2 && ds[0].node == ds[1].node && ds[0].node != lord.name
			})

			ended := heartbeat.Now()
			took := ended - start
			times = append(times, took)
			if limit := releaseFailoverBound.during(start, ended); took > limit {
				t.Errorf("leader on the lord %t: %s until the daemons ran elsewhere, want at most %s", onLord, took, limit)
			}
			lord.start()
		}

		slices.Sort(times)
		t.Logf("leader on the lord %t: kill -9 of the lord's process until both daemons run elsewhere: median %s, maximum %s of %d",
			onLord, times[len(times)/2].Round(time.Millisecond), times[len(times)-1].Round(time.Millisecond), len(times))
	}
}

// placeLeader waits until the raft leader of the control group is on the lord, or is not. A lord eventually transfers
// that leadership away, so to move it there placeLeader restarts whichever other node leads.
func (c *testCluster) placeLeader(lord *nodeProcess, on bool) {
	c.t.Helper()
	waitUntil(c.t, fmt.Sprintf("the control leader on the lord: %t", on), func() bool {
		leader := c.leader("control")
		if leader == nil {
			return false
		}

		if on && leader != lord {
			leader.kill()
			leader.start()
			c.awaitReady()
			leader = c.leader("control")
		}
		return leader != nil && (leader == lord) == on && c.lord() == lord
	})
}

// TestPausedLordLosesDaemonsBeforeFailover checks that the daemons of a lord stopped by SIGSTOP exit before another
// node starts them, and that the old epoch never resumes.
func TestPausedLordLosesDaemonsBeforeFailover(t *testing.T) {
	c := startLegionExample(t)
	stop := c.watchEpochOverlap()
	n1, n2 := c.nodes[0], c.nodes[1]
	waitUntil(t, "the node with the highest valor is lord", func() bool { return c.lord() == n1 })
	c.awaitMemcachedsOn(n1)

	n1.signal(syscall.SIGSTOP)
	waitUntil(t, "n2 is lord", func() bool {
		s, err := n2.status()
		return err == nil && s.Legions[0].IsLord
	})
	c.awaitMemcachedsOn(n2)

	n1.signal(syscall.SIGCONT)
	waitUntil(t, "the node with the highest valor is lord again", func() bool { return c.lord() == n1 })
	c.awaitMemcachedsOn(n1)
	stop()
}

// TestWrongLegionSecretExcludesNode checks that a node with the right cluster secret but the wrong legion secret never
// becomes lord, and that its vote does not count.
func TestWrongLegionSecretExcludesNode(t *testing.T) {
	c := newTestCluster(t, 3, "[cohort]\n", func(i int) []string {
		secret := "right"
		if i == 0 {
			secret = "wrong"
		}
		return []string{"--legion", fmt.Sprintf("l %d bf-cbc:%s", 30-10*i, secret), "--legion-preempt-delay", "l 0"}
	})

	c.startAll()
	c.awaitReady()
	waitUntil(t, "the best node with the right secret is lord", func() bool { return c.lord() == c.nodes[1] })
	waitUntil(t, "the lord counts 2 votes of 2 members", func() bool {
		s, err := c.nodes[1].status()
		return err == nil && s.Legions[0].Votes == 2 && len(s.Legions[0].Members) == 2
	})

	// With one valid member left, the quorum of 2 cannot be met regardless of the third node's vote.
	c.nodes[1].kill()
	n3, n1 := c.nodes[2], c.nodes[0]
	start := time.Now()
	waitUntil(t, "ten seconds without a lord", func() bool {
		for _, p := range []*nodeProcess{n1, n3} {
			if s, err := p.status(); err == nil && len(s.Legions) > 0 && s.Legions[0].IsLord {
				t.Fatalf("%s is lord without a quorum of votes", p.name)
			}
		}
		return time.Since(start) > 10*time.Second
	})
}

// TestClusterRestartKeepsState restarts all nodes on new ports and checks that identities and counters persist and that
// epochs increase. It then wipes one node, which must rejoin with a new identity without losing acknowledged writes.
func TestClusterRestartKeepsState(t *testing.T) {
	c := newTestCluster(t, 3, "[cohort]\ncache2 = name=c,items=100\n", func(i int) []string {
		return []string{"--legion", fmt.Sprintf("l %d bf-cbc:abc", 30-10*i)}
	})
	c.startAll()
	c.awaitReady()

	lord := c.waitLord()
	epoch := c.epoch(lord)
	for i := range 30 {
		if _, err := c.nodes[i%3].cache(api.CacheRequest{Verb: "inc", Key: "visits"}); err != nil {
			t.Fatal(err)
		}
	}

	ids := map[string]string{}
	for _, p := range c.nodes {
		s, err := p.status()
		if err != nil {
			t.Fatal(err)
		}
		ids[p.name] = s.ID
	}

	for _, p := range c.nodes {
		p.stop()
	}
	for _, p := range c.nodes {
		p.gossip, p.http = testenv.FreeAddr(t), testenv.FreeAddr(t)
	}

	c.startAll()
	c.awaitReady()
	for _, p := range c.nodes {
		if s, err := p.status(); err != nil || s.ID != ids[p.name] || s.Incarnation != 2 {
			t.Errorf("%s has ID %s and incarnation %d (%v), want %s and incarnation 2", p.name, s.ID, s.Incarnation, err, ids[p.name])
		}
	}

	c.wantVisits(30)
	if now := c.epoch(c.waitLord()); now <= epoch {
		t.Errorf("epoch %d after the restart, want more than %d", now, epoch)
	}

	lost := c.nodes[2]
	lost.kill()
	if err := os.RemoveAll(lost.data); err != nil {
		t.Fatal(err)
	}

	lost.start()
	c.awaitReady()
	waitUntil(t, "the new identity replaces the old one as a voter", func() bool {
		s, err := c.nodes[0].status()
		if err != nil {
			return false
		}

		for _, g := range s.RaftGroups {
			if len(g.Voters) != 3 || len(g.NonVoters) != 0 || !slices.Contains(g.Voters, lost.name) {
				return false
			}
		}
		return true
	})
	if s, err := lost.status(); err != nil || s.ID == ids[lost.name] {
		t.Errorf("%s came back as %s (%v), want a new identity", lost.name, s.ID, err)
	}
	c.wantVisits(30)

	// The new voter counts toward the quorum: writes succeed with another node down.
	c.nodes[0].kill()
	if _, err := lost.cache(api.CacheRequest{Verb: "inc", Key: "visits"}); err != nil {
		t.Errorf("a write with the new voter and one other: %v", err)
	}
}

func (c *testCluster) wantVisits(n int64) {
	c.t.Helper()
	for _, p := range c.nodes {
		a, err := p.cache(api.CacheRequest{Verb: "get", Key: "visits"})
		if err != nil || a.Number == nil || *a.Number != n {
			c.t.Errorf("visits on %s = %v (%v), want %d", p.name, a.Number, err, n)
		}
	}
}

// TestMinorityHasNoLordAndRejectsWrites checks that a node without a quorum is not lord, and fails writes within its
// deadline with exit code 4.
func TestMinorityHasNoLordAndRejectsWrites(t *testing.T) {
	c := newTestCluster(t, 3, "[cohort]\ncache2 = name=c,items=100\nroute-run = cacheinc:key=n\nroute-run = return:200\n", func(i int) []string {
		return []string{"--legion", fmt.Sprintf("l %d bf-cbc:abc", 30-10*i)}
	})
	c.startAll()
	c.awaitReady()

	c.waitLord()
	left := c.nodes[0]
	c.nodes[1].kill()
	c.nodes[2].kill()
	waitUntil(t, "the remaining node is not lord", func() bool {
		s, err := left.status()
		return err == nil && !s.Legions[0].IsLord && s.Legions[0].ValidFor == 0
	})

	start := heartbeat.Now()
	out, code := c.cohort("cache", "inc", "x", "--data", left.data)
	if code != 4 || !strings.Contains(out, "quorum") {
		t.Errorf("cohort cache inc without a quorum = %d, %q; want 4 and a reason", code, out)
	}

	ended := heartbeat.Now()
	if took, limit := ended-start, (timeBound{5500 * time.Millisecond, 1500 * time.Millisecond}).during(start, ended); took > limit {
		t.Errorf("the command took %s, want at most %s", took, limit)
	}
	if _, code := c.cohort("status", "--data", left.data); code != 4 {
		t.Errorf("cohort status without a quorum = %d, want 4", code)
	}
	if got := getStatus(left.http); got != 503 {
		t.Errorf("request that increments a counter without a quorum: status %d, want 503", got)
	}
}
