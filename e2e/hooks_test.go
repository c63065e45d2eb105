//go:build integration

package e2e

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
)

// TestKilledInAHook kills the lord's process in the middle of a hook, which beats and ignores SIGTERM. No other epoch
// begins before the hook is gone, and what the lord hook did is undone once.
func TestKilledInAHook(t *testing.T) {
	for name, tt := range map[string]struct {
		setup setup
		enter func(f *field, epoch uint64) // until the hook runs
	}{
		"lord": {setup{
			ini:  "legion-lord = l cmd:BEATD deaf\nlegion-unlord = l cmd:echo $COHORT_EPOCH >> undone\n",
			want: map[string]int{"deaf": 1},
		}, func(*field, uint64) {}},
		"unlord": {setup{
			ini: "legion-unlord = l cmd:timeout -s KILL 2 BEATD deaf; echo $COHORT_EPOCH >> undone\n", run: []string{"obey"},
		}, func(f *field, epoch uint64) {
			drain := exec.Command(binary, "drain", "--data", f.nodes[0].data)
			if err := drain.Start(); err != nil {
				f.t.Fatal(err)
			}
			f.t.Cleanup(func() { _ = drain.Wait() }) // fails with the node
			until(f.t, "the unlord hook runs", func() bool { return f.watch.beating(epoch)["deaf"] == 1 })
		}},
	} {
		t.Run(name, func(t *testing.T) {
			if name != "lord" && !long {
				t.Skip("long: make e2e")
			}
			t.Parallel()
			f := newField(t, tt.setup)
			epoch := f.rules(f.nodes[0])
			tt.enter(f, epoch)
			at := heartbeat.Now()
			f.nodes[0].kill()
			_, began := f.next(epoch)
			if took, most := began-at, afterLease.during(at, began); took > most {
				t.Errorf("the next lord's first program ran after %v, want at most %v", took, most)
			}
			f.nodes[0].start()
			f.rules(f.nodes[0])
			if n := f.undone()[epoch]; n != 1 {
				t.Errorf("epoch %d was undone %d times, want once", epoch, n)
			}
			for _, p := range f.nodes { // the lord would wait for its hook
				f.send(syscall.SIGKILL, p.cmd.Process.Pid)
			}
			until(t, "nothing is left", func() bool { return len(f.watch.left())+len(f.marked()) == 0 })
			f.finish(false, 0)
		})
	}
}

// TestLordWhoseUndoFails: what its lord hook did may be there still, so the lease has to run out, also when the node is back before.
func TestLordWhoseUndoFails(t *testing.T) {
	t.Parallel()
	f := newField(t, setup{ini: "legion-unlord = l cmd:false\n", run: []string{"obey"}})
	epoch := f.rules(f.nodes[0])
	at := heartbeat.Now()
	s, err := f.nodes[0].status()
	if err != nil {
		t.Fatal(err)
	}
	f.nodes[0].kill()
	f.nodes[0].start()
	left := s.Legions[0].ValidFor + 1500*time.Millisecond // it is valid until the soft deadline
	if _, began := f.next(epoch); began-at < left {
		t.Errorf("the next lord's first program ran after %v, and the lease had %v left", began-at, left)
	}
	f.finish(false, 0)
}

// TestKilledInAHookOfAMember: hooks that every member runs end with its process, and so does what they put into the background.
func TestKilledInAHookOfAMember(t *testing.T) {
	t.Parallel()
	f := newField(t, setup{ini: "legion-hook-timeout = 25s\nlegion-setup = l cmd:sleep 3600 & echo $! $$ > hook-$COHORT_NODE; exec sleep 3600\n", run: []string{"obey"}})
	var pids []int
	until(t, "the hook runs", func() bool {
		text, err := os.ReadFile(filepath.Join(f.dir, "hook-n3"))
		pids = nil
		for _, word := range strings.Fields(string(text)) {
			pid, _ := strconv.Atoi(word)
			pids = append(pids, pid)
		}
		return err == nil && len(pids) == 2
	})
	gone := func(pid int) bool { return syscall.Kill(pid, 0) != nil }
	if slices.ContainsFunc(pids, gone) {
		t.Fatal("its time was over before the node was killed")
	}
	f.nodes[2].kill()
	until(t, "nothing of it is left", func() bool { return !slices.ContainsFunc(pids, func(pid int) bool { return !gone(pid) }) })
	f.finish(false, 0)
}

// undone counts how often the unlord hook of each epoch has run, from the lines that it wrote.
func (f *field) undone() map[uint64]int {
	f.t.Helper()
	text, err := os.ReadFile(filepath.Join(f.dir, "undone"))
	if err != nil && !os.IsNotExist(err) {
		f.t.Fatal(err)
	}
	out := map[uint64]int{}
	for _, line := range strings.Fields(string(text)) {
		epoch, err := strconv.ParseUint(line, 10, 64)
		if err != nil {
			f.t.Fatal(err)
		}
		out[epoch]++
	}
	return out
}

// TestSlowLordHook: who is in its lord hook is lord, nobody else enters one, and the daemons wait for its end.
func TestSlowLordHook(t *testing.T) {
	t.Parallel()
	takes := 8 * time.Second // longer than a lease
	if long {
		takes = 25 * time.Second
	}
	f := newField(t, setup{
		ini:  fmt.Sprintf("legion-attach-daemon = l BEATD obey\nlegion-lord = l cmd:timeout -s KILL %d BEATD deaf; true\n", takes/time.Second),
		want: map[string]int{"deaf": 1},
	})
	at := heartbeat.Now()
	epoch := f.rules(f.nodes[0])
	until(t, "the daemon runs", func() bool { return f.watch.beating(epoch)["obey"] == 1 })
	f.same(epoch, at)
	var hook, daemon heartbeat.Span
	for _, s := range heartbeat.Lives(f.watch.board.Spans()) {
		switch {
		case s.Epoch == epoch && s.Kind == "deaf":
			hook = s
		case s.Epoch == epoch && s.Kind == "obey":
			daemon = s
		}
	}
	least := takes - time.Second - stalled(at, heartbeat.Now()) // the time of who ends it goes on in a stall
	if daemon.First <= hook.Last || hook.Last-hook.First < least {
		t.Errorf("the hook ran %v and the daemon began %v after its end, want %v and after it", hook.Last-hook.First, daemon.First-hook.Last, least)
	}
	f.finish(false, 0)
}

// TestFailingLordHook: a lord whose hook fails stands back, the next one rules; once the hook is repaired it is what it
// was, a member that may rule.
func TestFailingLordHook(t *testing.T) {
	if !long {
		t.Skip("long: make e2e")
	}
	t.Parallel()
	f := newField(t, setup{
		ini: "legion-lord = l cmd:test ! -e broken-$COHORT_NODE\nlegion-death-on-lord-error = l 2s\n", run: []string{"obey"},
		begin: func(f *field) { write(f.t, filepath.Join(f.dir, "broken-n2"), "") }, // also when it is not the strongest
	})
	n1, n3 := f.nodes[0], f.nodes[2]
	broken := filepath.Join(f.dir, "broken-n1")
	write(t, broken, "")
	if out, code := f.cohort("step-down", "l", "--data", n1.data); code != 0 {
		t.Fatalf("step-down ended with %d: %s", code, out)
	}
	f.rules(n3)
	if err := os.Remove(broken); err != nil {
		t.Fatal(err)
	}
	f.rules(n1)
	n3.kill()
	n3.start()
	f.ready()
	until(t, "three members again", func() bool {
		s, err := n3.status()
		return err == nil && len(s.Legions[0].Members) == 3 && s.Legions[0].Lord == "n1"
	})
	f.finish(false, 0)
}

// TestVotesWhileItCleansUp: a node that is back counts for the majority at once, however long the unlord hook takes that its last
// life has left to it.
func TestVotesWhileItCleansUp(t *testing.T) {
	t.Parallel()
	c := newCrew(t, 3, "", func(i int) []string {
		return []string{"--legion", fmt.Sprintf("l %d bf-cbc:abc", 30-10*i)}
	})
	done := filepath.Join(c.dir, "done")
	write(t, c.file, "[cohort]\ncache2 = name=c,items=10\nlegion-attach-daemon = l sleep 3600\nlegion-hook-timeout = 5m\nlegion-unlord = l cmd:until [ -e "+done+" ]; do sleep 0.1; done\n")
	c.startAll()
	c.ready()
	lord := c.nodes[0]
	until(t, "the strongest rules", func() bool { return c.lord() == lord && len(c.daemons()) == 1 })
	guardians := childrenOf(lord.cmd.Process.Pid)
	c.nodes[2].kill()
	lord.kill()
	for _, pid := range guardians {
		_ = syscall.Kill(pid, syscall.SIGKILL) // it may have ended
	}
	lord.start()
	until(t, "two of three count", func() bool {
		_, err := c.nodes[1].cache(api.CacheRequest{Verb: "inc", Key: "n"})
		return err == nil
	})
	write(t, done, "")
	until(t, "a lord rules", func() bool { return c.lord() != nil && len(c.daemons()) == 1 })
}
