//go:build integration

package failover

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/e2e/heartbeat"
	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/e2e/internal/reaper"
	"github.com/cohortd/cohort/e2e/internal/safety"
)

// TestLordKilledDuringHook kills the lord while it runs a hook that writes heartbeats and ignores SIGTERM. No new epoch
// may start before the hook has exited, and the unlord hook must run exactly once.
func TestLordKilledDuringHook(t *testing.T) {
	for name, tt := range map[string]struct {
		setup clusterSetup
		enter func(f *faultCluster, epoch uint64) // returns when the hook is running
	}{
		"lord": {clusterSetup{
			ini:  "legion-lord = l cmd:BEATD no-term\nlegion-unlord = l cmd:echo $COHORT_EPOCH >> undone\nlegion-on-stop-failure = continue\n",
			want: map[string]int{"no-term": 1},
		}, func(*faultCluster, uint64) {}},
		"unlord": {clusterSetup{
			ini: "legion-unlord = l cmd:timeout -s KILL 2 BEATD no-term; echo $COHORT_EPOCH >> undone\n", run: []string{"plain"},
		}, func(f *faultCluster, epoch uint64) {
			f.WaitHealthy() // a drain is refused until then
			drain := exec.Command(harness.Binary, "drain", "--data", f.Nodes[0].Data)
			if err := drain.Start(); err != nil {
				f.T.Fatal(err)
			}
			f.T.Cleanup(func() { _ = drain.Wait() }) // fails when the node is killed
			harness.WaitUntil(f.T, "the unlord hook runs", func() bool { return f.checker.ActiveByKind(epoch)["no-term"] == 1 })
		}},
	} {
		t.Run(name, func(t *testing.T) {
			if name != "lord" && !harness.IsLong(t) {
				t.Skip("long test; run make e2e")
			}
			t.Parallel()
			f := newFaultCluster(t, tt.setup)
			epoch := f.awaitLord(f.Nodes[0])
			tt.enter(f, epoch)
			at := heartbeat.Now()
			f.Nodes[0].Kill()
			_, start := f.awaitNextEpoch(epoch)
			if took, limit := start-at, safety.LeaseFailoverBound.During(at, start); took > limit {
				t.Errorf("the next lord's first process started after %v, want at most %v", took, limit)
			}

			f.Nodes[0].Start()
			harness.WaitUntil(t, "the drain, which persists across restarts, is canceled", func() bool {
				_, code := f.Cohort("drain", "--off", "--data", f.Nodes[0].Data)
				return code == 0
			})
			f.awaitLord(f.Nodes[0])
			if n := f.unlordRuns()[epoch]; n != 1 {
				t.Errorf("the unlord hook of epoch %d ran %d times, want once", epoch, n)
			}

			for _, p := range f.Nodes { // a graceful stop would wait for the lord hook
				f.sendSignal(syscall.SIGKILL, p.Cmd.Process.Pid)
			}
			harness.WaitUntil(t, "all processes exit", func() bool { return len(f.checker.Survivors())+len(f.Processes()) == 0 })
			f.stopAndVerify(false, 0)
		})
	}
}

// TestFailedUnlordHookDelaysFailoverUntilLeaseExpires checks that the lease is not released early when the unlord hook
// fails, even if the node restarts, because the effects of the lord hook may still be in place.
func TestFailedUnlordHookDelaysFailoverUntilLeaseExpires(t *testing.T) {
	t.Parallel()
	f := newFaultCluster(t, clusterSetup{ini: "legion-unlord = l cmd:false\n", run: []string{"plain"}})
	epoch := f.awaitLord(f.Nodes[0])
	at := heartbeat.Now()
	s, err := f.Nodes[0].Status()
	if err != nil {
		t.Fatal(err)
	}

	f.Nodes[0].Kill()
	f.Nodes[0].Start()
	left := s.Legions[0].ValidFor + 1500*time.Millisecond // ValidFor only counts to the soft deadline
	if _, start := f.awaitNextEpoch(epoch); start-at < left {
		t.Errorf("the next lord's first process started after %v, but the lease had %v left", start-at, left)
	}
	f.stopAndVerify(false, 0)
}

// TestMemberHookExitsWithKilledNode checks that a hook that runs on every member, and its background children, exit
// when the node is killed.
func TestMemberHookExitsWithKilledNode(t *testing.T) {
	t.Parallel()
	f := newFaultCluster(t, clusterSetup{ini: "legion-hook-timeout = 25s\nlegion-setup = l cmd:sleep 3600 & echo $! $$ > hook-$COHORT_NODE; exec sleep 3600\n", run: []string{"plain"}})
	var pids []int
	harness.WaitUntil(t, "the hook runs", func() bool {
		text, err := os.ReadFile(filepath.Join(f.Dir, "hook-n3"))
		pids = nil
		for word := range strings.FieldsSeq(string(text)) {
			pid, _ := strconv.Atoi(word)
			pids = append(pids, pid)
		}
		return err == nil && len(pids) == 2
	})

	gone := func(pid int) bool { return syscall.Kill(pid, 0) != nil }
	if slices.ContainsFunc(pids, gone) {
		t.Fatal("the hook timed out before the node was killed")
	}
	f.Nodes[2].Kill()
	harness.WaitUntil(t, "the hook and its child exit", func() bool { return !slices.ContainsFunc(pids, func(pid int) bool { return !gone(pid) }) })
	f.stopAndVerify(false, 0)
}

// unlordRuns returns how often the unlord hook ran for each epoch, from the file that the hook appends to.
func (f *faultCluster) unlordRuns() map[uint64]int {
	f.T.Helper()
	text, err := os.ReadFile(filepath.Join(f.Dir, "undone"))
	if err != nil && !os.IsNotExist(err) {
		f.T.Fatal(err)
	}

	out := map[uint64]int{}
	for line := range strings.FieldsSeq(string(text)) {
		epoch, err := strconv.ParseUint(line, 10, 64)
		if err != nil {
			f.T.Fatal(err)
		}
		out[epoch]++
	}
	return out
}

// TestSlowLordHookKeepsLease checks that a node remains the only lord while its lord hook runs, and that daemons start
// only after the hook exits.
func TestSlowLordHookKeepsLease(t *testing.T) {
	t.Parallel()
	takes := 8 * time.Second // longer than a lease
	if harness.IsLong(t) {
		takes = 25 * time.Second
	}

	f := newFaultCluster(t, clusterSetup{
		ini:  fmt.Sprintf("legion-attach-daemon = l BEATD plain\nlegion-lord = l cmd:timeout -s KILL %d BEATD no-term; true\n", takes/time.Second),
		want: map[string]int{"no-term": 1},
	})

	at := heartbeat.Now()
	epoch := f.awaitLord(f.Nodes[0])
	harness.WaitUntil(t, "the daemon runs", func() bool { return f.checker.ActiveByKind(epoch)["plain"] == 1 })
	f.checkEpochUnchanged(epoch, at)

	var hook, daemon heartbeat.Span
	for _, s := range heartbeat.Lifetimes(f.checker.Board.Spans()) {
		switch {
		case s.Epoch == epoch && s.Kind == "no-term":
			hook = s
		case s.Epoch == epoch && s.Kind == "plain":
			daemon = s
		}
	}

	least := takes - time.Second - safety.LongestStall(at, heartbeat.Now()) // the timeout that kills the hook keeps running during a stall
	if daemon.First <= hook.Last || hook.Last-hook.First < least {
		t.Errorf("the hook ran for %v and the daemon started %v after it, want at least %v and a later start", hook.Last-hook.First, daemon.First-hook.Last, least)
	}
	f.stopAndVerify(false, 0)
}

// TestFailingLordHookYieldsToNextNode checks that a lord whose hook fails steps down in favor of the next node, and
// becomes eligible again once the hook succeeds.
func TestFailingLordHookYieldsToNextNode(t *testing.T) {
	if !harness.IsLong(t) {
		t.Skip("long test; run make e2e")
	}
	t.Parallel()
	f := newFaultCluster(t, clusterSetup{
		ini: "legion-lord = l cmd:test ! -e broken-$COHORT_NODE\nlegion-death-on-lord-error = l 2s\n", run: []string{"plain"},
		beforeStart: func(f *faultCluster) { harness.WriteFile(f.T, filepath.Join(f.Dir, "broken-n2"), "") }, // the rule also applies to a node without the highest valor
	})

	n1, n3 := f.Nodes[0], f.Nodes[2]
	broken := filepath.Join(f.Dir, "broken-n1")
	harness.WriteFile(t, broken, "")
	out, code := f.Cohort("step-down", "l", "--data", n1.Data)
	if code != 1 || !strings.Contains(out, "n2 became lord of l, but lord hook 1 (test) failed") {
		t.Fatalf("step-down exited with %d, want 1 and the failure of n2's hook: %s", code, out)
	}
	f.awaitLord(n3)
	if err := os.Remove(broken); err != nil {
		t.Fatal(err)
	}
	f.awaitLord(n1)

	n3.Kill()
	n3.Start()
	f.WaitReady()
	harness.WaitUntil(t, "three members again", func() bool {
		s, err := n3.Status()
		return err == nil && len(s.Legions[0].Members) == 3 && s.Legions[0].Lord == "n1"
	})
	f.stopAndVerify(false, 0)
}

// TestRestartedNodeVotesDuringSweep checks that a restarted node counts toward the quorum immediately, even while it
// runs a slow unlord hook left over from its previous run.
func TestRestartedNodeVotesDuringSweep(t *testing.T) {
	t.Parallel()
	c := harness.NewCluster(t, 3, "", func(i int) []string {
		return []string{"--legion", fmt.Sprintf("l %d bf-cbc:abc", 30-10*i)}
	})
	done := filepath.Join(c.Dir, "done")
	harness.WriteFile(t, c.File, "[cohort]\ncache2 = name=c,items=10\nlegion-attach-daemon = l sleep 3600\nlegion-hook-timeout = 5m\nlegion-unlord = l cmd:until [ -e "+done+" ]; do sleep 0.1; done\n")
	c.StartAll()

	c.WaitReady()
	lord := c.Nodes[0]
	harness.WaitUntil(t, "the node with the highest valor is lord", func() bool { return c.Lord() == lord && len(c.Daemons()) == 1 })
	guardians := reaper.Children(lord.Cmd.Process.Pid)
	c.Nodes[2].Kill()
	lord.Kill()
	for _, pid := range guardians {
		_ = syscall.Kill(pid, syscall.SIGKILL) // it may already have exited
	}

	lord.Start()
	harness.WaitUntil(t, "two of three nodes commit a write", func() bool {
		_, err := c.Nodes[1].Cache(api.CacheRequest{Verb: "inc", Key: "n"})
		return err == nil
	})
	harness.WriteFile(t, done, "")
	harness.WaitUntil(t, "a lord runs the daemon", func() bool { return c.Lord() != nil && len(c.Daemons()) == 1 })
}
