//go:build integration

package daemons

import (
	"os"
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/daemons/internal/fakevoter"
	"github.com/cohortd/cohort/internal/sys/clock"
)

// slowUnlordSpec returns a Spec whose daemon ignores SIGTERM, and whose unlord hook outlasts the lease and the kernel
// kill timer of testTiming, but not the cleanup time.
func (f *fixture) slowUnlordSpec(p heartbeatFile) Spec {
	c := f.leasedSpec("trap '' TERM; while :; do " + p.command() + "; done")
	c.Timing.Cleanup = 15 * time.Second
	c.UnlordHooks = []string{"echo begun >> " + f.path("hook") + "; sleep 7; echo done >> " + f.path("hook")}
	return c
}

func TestCleanupTimeProlongsUnlordHooksButNotDaemons(t *testing.T) {
	for name, tt := range map[string]struct {
		fault   func(f *fixture, n *nodeProcess)
		tickets int
	}{
		"node killed": {func(_ *fixture, n *nodeProcess) { n.signal(unix.SIGKILL) }, 1},
		"node paused": {func(_ *fixture, n *nodeProcess) { n.signal(unix.SIGSTOP) }, 0},
		"node resumes during the hook": {func(f *fixture, n *nodeProcess) {
			n.signal(unix.SIGSTOP)
			await(f.t, "the hook runs", longTimeout, func() bool { return len(f.lines("hook")) > 0 })
			time.Sleep(2 * time.Second) // until the kill time has passed
			n.signal(unix.SIGCONT)
		}, 0},
		"guardian paused": {func(_ *fixture, n *nodeProcess) { n.guardian.Signal(unix.SIGSTOP) }, 0},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f, p := newFixture(t), newHeartbeatFile(t)
			v := fakevoter.NewVoter(t, func(int64) string { return "A" })
			c := f.slowUnlordSpec(p)
			c.Ticket, c.Voters = []byte("sealed"), []string{v.Addr}
			n := f.startNode(c, false, 50*time.Millisecond)
			await(t, "heartbeats", longTimeout, func() bool { return p.last(t) > 0 })

			end := clock.System{}.Now().Boot + testTiming.Lease
			tt.fault(f, n)
			await(t, "the hook finishes", longTimeout, func() bool { return slices.Contains(f.lines("hook"), "done") })
			if got := f.lines("hook"); len(got) != 2 || p.last(t) >= end {
				t.Errorf("the hook wrote %q, and the last beat was %v after the end of the lease; want one run and no late beat", got, p.last(t)-end)
			}
			await(t, "the release ticket", longTimeout, func() bool { return len(v.Tickets) == tt.tickets })
		})
	}
}

func TestCleanupTimeDoesNotDelayKillTimerOfDaemons(t *testing.T) {
	t.Parallel()
	f, p := newFixture(t), newHeartbeatFile(t)
	c := f.slowUnlordSpec(p)
	c.Daemons[0].Command = p.command() // a direct child dies with the guardian, even without a PID namespace
	n := f.startNode(c, false, 50*time.Millisecond)
	await(t, "heartbeats", longTimeout, func() bool { return p.last(t) > 0 })

	n.guardian.Signal(unix.SIGSTOP)
	n.signal(unix.SIGSTOP)
	end := clock.System{}.Now().Boot + testTiming.Lease
	f.awaitNone(2 * longTimeout)
	if p.last(t) >= end {
		t.Errorf("last beat %v after the end of the lease", p.last(t)-end)
	}
}

// The holder calls Kill at the kill time (R13).
func TestKillSparesUnlordHooksButNotDaemonsDuringCleanupTime(t *testing.T) {
	for name, running := range map[string]string{"daemon": " beat ", "hook": "sleep 7"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f, p := newFixture(t), newHeartbeatFile(t)
			g := f.startGuardian(f.slowUnlordSpec(p), startOptions{}, testLog(t))
			awaitRenewed(t, g, "heartbeats", func() bool { return p.last(t) > 0 })

			if name == "hook" {
				g.Abort()
			}
			awaitRenewed(t, g, running, func() bool { return f.countContaining(running) > 1 })

			g.Kill()
			await(t, "the daemon is dead", 2*time.Second, func() bool { return f.countContaining(" beat ") == 0 })
			awaitClosed(t, "down", g.Down(), longTimeout)
			if got := f.lines("hook"); len(got) != 2 || !g.Outcome().Undone {
				t.Errorf("the hook wrote %q, outcome %+v; want one complete run", got, g.Outcome())
			}
		})
	}
}

func TestFailedUnlordHookIsRetriedUntilCleanupTimeEnds(t *testing.T) {
	t.Parallel()
	f, p := newFixture(t), newHeartbeatFile(t)
	c := f.leasedSpec("sleep 1000")
	c.Timing.Cleanup = 3 * time.Second
	c.UnlordHooks = []string{p.shortLivedCommand() + "; exit 32", "echo second >> " + f.path("hook")}
	g := f.startGuardian(c, startOptions{}, testLog(t))
	killTime := awaitRenewed(t, g, "running", func() bool { return f.countContaining("sleep 1000") == 1 }).Boot + testTiming.Lease - testTiming.Kill
	g.Abort()

	awaitClosed(t, "down", g.Down(), longTimeout)
	swept, err := Sweep(t.Context(), c.StateDir, 1, "", testLog(t))
	if last := p.last(t) - killTime; last <= 0 || last > c.Timing.Cleanup {
		t.Errorf("the hook last ran %v after the kill time, want within the cleanup time", last)
	}

	const want = "unlord hook 1 failed: exit status 32"
	if g.Outcome().Undone || g.UnlordFailure() != want || len(f.lines("hook")) != 1 {
		t.Errorf("outcome %+v, failure %q, %d runs of the second hook; want %q and one run", g.Outcome(), g.UnlordFailure(), len(f.lines("hook")), want)
	}
	if left, _ := os.ReadDir(c.StateDir); err != nil || len(swept) != 1 || swept[0].Undone || swept[0].Failure != want || len(left) != 0 {
		t.Errorf("Sweep = %+v, %v, leaving %v; want the failure and no file", swept, err, left)
	}
}

func TestFailedUnlordHookIsRetriedWhileLeaseIsRenewed(t *testing.T) {
	for name, end := range map[string]func(f *fixture, g *Guardian){
		"retry succeeds": func(f *fixture, _ *Guardian) { os.Mkdir(f.path("fixed"), 0o700) },
		"abandoned":      func(_ *fixture, g *Guardian) { g.Abandon() },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := newFixture(t)
			c := f.leasedSpec("sleep 1000")
			c.Timing.StopGrace, c.HookTimeout = 100*time.Millisecond, time.Second
			c.UnlordHooks = []string{"echo first >> " + f.path("first"), "echo try >> " + f.path("tries") + "; test -e " + f.path("fixed")}
			g := f.startGuardian(c, startOptions{}, testLog(t))
			awaitRenewed(t, g, "running", func() bool { return f.countContaining("sleep 1000") == 1 })

			g.Stop(0)
			awaitRenewed(t, g, "retries beyond the limit of a stop", func() bool { return len(f.lines("tries")) > 5 })
			if err := unix.Kill(g.PID(), unix.SIGKILL); err != nil || g.UnlordFailure() == "" {
				t.Fatalf("kill guardian: %v; failure %q", err, g.UnlordFailure())
			}
			awaitRenewed(t, g, "retries by a substitute", func() bool { return len(f.lines("tries")) > 12 })

			end(f, g)
			awaitRenewed(t, g, "down", func() bool { return isClosed(g.Down()) })
			if left, _ := os.ReadDir(c.StateDir); !g.Outcome().Undone || len(f.lines("first")) != 1 || len(left) != 0 {
				t.Errorf("outcome %+v, %d runs of the first hook, files %v; want undone, one run, no file", g.Outcome(), len(f.lines("first")), left)
			}
		})
	}
}
