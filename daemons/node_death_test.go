//go:build integration

package daemons

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/daemons/internal/fakevoter"
	"github.com/cohortd/cohort/daemons/internal/proc"
	"github.com/cohortd/cohort/internal/sys/clock"
	"github.com/cohortd/cohort/internal/testenv"
)

// Daemons exit when the node is killed, however they were started. uWSGI leaves most of these forms running:
// core/daemons.c sets PDEATHSIG only on the shell, and a change of credentials clears it.
func TestDaemonsExitWhenNodeIsKilled(t *testing.T) {
	for name, command := range map[string]func(t *testing.T) (command, shows string){
		"exec in a shell": func(*testing.T) (string, string) { return "exec sleep 1000", "sleep 1000" },
		"one program":     func(*testing.T) (string, string) { return "sleep 1000", "sleep 1000" },
		"child of a shell": func(*testing.T) (string, string) {
			return "sleep 1000; true", "sleep 1000"
		},
		"other credentials": func(t *testing.T) (string, string) {
			testenv.RequireProgram(t, "memcached")
			if os.Getuid() != 0 {
				testenv.SkipOrFail(t, "changing user requires root")
			}
			port := fmt.Sprintf("-p %d", testenv.FreePort(t))
			return "exec memcached -u nobody -l 127.0.0.1 " + port, port
		},
		"double fork, own session, pipe held": func(*testing.T) (string, string) {
			return "(setsid sh -c 'sleep 1000; true' &); exec sleep 999", "sleep 999"
		},
	} {
		t.Run(name, func(t *testing.T) {
			withAndWithoutCgroup(t, func(t *testing.T, opt startOptions) {
				f := newFixture(t)
				line, shows := command(t)
				n := f.startNode(f.spec(line), opt.noCgroup, 0)
				await(t, "program runs", longTimeout, func() bool { return f.countContaining(shows) >= 1 })

				n.signal(unix.SIGKILL)
				took := f.awaitNone(longTimeout)
				await(t, "guardian gone", longTimeout, func() bool { return !proc.IsAlive(n.guardian.PID, n.guardian.StartTime) })
				t.Logf("all gone %v after SIGKILL of the node", took.Round(time.Millisecond))
				if left, _ := listStateFiles(f.spec().StateDir); len(left) != 0 {
					t.Errorf("state files %q remain although all processes exited", left)
				}
			})
		})
	}
}

// A paused node stops renewing. The guardian kills everything before the lease expires, and the node learns of that
// when it resumes.
func TestDaemonsExitWhenNodeIsPaused(t *testing.T) {
	withAndWithoutCgroup(t, func(t *testing.T, opt startOptions) {
		f := newFixture(t)
		p := newHeartbeatFile(t)
		n := f.startNode(f.leasedSpec(p.command(), "trap '' TERM; while :; do sleep 0.05; done"), opt.noCgroup, 50*time.Millisecond)
		f.awaitRunning("trap", 1)
		await(t, "heartbeats", longTimeout, func() bool { return p.last(t) > 0 })

		// The daemon runs for longer than one lease, because the lease is renewed.
		renewed := p.last(t) + testTiming.Lease
		await(t, "heartbeats after one lease period", longTimeout, func() bool { return p.last(t) > renewed })
		n.signal(unix.SIGSTOP)
		stopped := clock.System{}.Now().Boot
		f.awaitNone(longTimeout)
		if end := stopped + testTiming.Lease; p.last(t) >= end {
			t.Errorf("last beat %v after the end of the lease", p.last(t)-end)
		}
		if gone := (clock.System{}).Now().Boot - stopped; gone >= testTiming.Lease {
			t.Errorf("all gone only %v after the last renewal, lease is %v", gone, testTiming.Lease)
		}

		n.signal(unix.SIGCONT)
		n.await("ended deadline")
		n.await("down {HookFailed:false Undone:true}")
	})
}

// With the node and the guardian both paused, the kernel timer kills the guardian, and with it its direct children.
func TestKillTimerFiresWhenNodeAndGuardianArePaused(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	p := newHeartbeatFile(t)
	n := f.startNode(f.leasedSpec(p.command(), "trap '' TERM; exec sleep 1000"), false, 50*time.Millisecond)
	f.awaitRunning("sleep 1000", 1)
	await(t, "heartbeats", longTimeout, func() bool { return p.last(t) > 0 })

	n.guardian.Signal(unix.SIGSTOP)
	n.signal(unix.SIGSTOP)
	stopped := clock.System{}.Now().Boot
	f.awaitNone(longTimeout)
	if end := stopped + testTiming.Lease; p.last(t) >= end {
		t.Errorf("last beat %v after the end of the lease", p.last(t)-end)
	}

	n.signal(unix.SIGCONT)
	n.await("ended guardian lost")
	n.await("down")
}

// The node is killed during a lord hook. The hook is killed, the unlord hook runs once, and only then is the ticket
// sent.
func TestTicketFollowsCleanupWhenNodeDiesDuringLordHook(t *testing.T) {
	withAndWithoutCgroup(t, func(t *testing.T, opt startOptions) {
		f := newFixture(t)
		var early atomic.Value
		v := fakevoter.NewVoter(t, func(n int64) string {
			if left := f.liveProcesses(); len(left) > 0 {
				early.Store(fmt.Sprintf("%d processes are still alive", len(left)))
			}
			if cleanedUp := f.lines("undone"); len(cleanedUp) != 1 {
				early.Store(fmt.Sprintf("undone %d times", len(cleanedUp)))
			}
			return []string{"", "L", "A"}[min(n, 3)-1]
		})

		c := f.leasedSpec("sleep 1000")
		c.Timing.Lease, c.Timing.Wait = 10*time.Second, 10*time.Second
		c.LordHooks = []string{"trap '' TERM; echo begun >> " + f.path("begun") + "; (setsid sleep 998 &); while :; do sleep 0.05; done"}
		c.UnlordHooks = []string{"echo undone >> " + f.path("undone")}
		c.Ticket, c.Voters = []byte("sealed"), []string{v.Addr, "127.0.0.1:1"}
		n := f.startNode(c, opt.noCgroup, 50*time.Millisecond)
		await(t, "hook runs", longTimeout, func() bool { return len(f.lines("begun")) == 1 && f.countContaining("sleep 998") >= 2 })

		n.signal(unix.SIGKILL)
		for range 3 {
			select {
			case got := <-v.Tickets:
				if string(got) != "sealed" {
					t.Errorf("ticket %q, want the one that was handed over", got)
				}
			case <-time.After(longTimeout):
				t.Fatal("no ticket")
			}
		}

		await(t, "guardian gone", longTimeout, func() bool { return !proc.IsAlive(n.guardian.PID, n.guardian.StartTime) })
		if what := early.Load(); what != nil {
			t.Errorf("ticket was sent too early: %v", what)
		}
		if n := v.Requests.Load(); n != 3 {
			t.Errorf("%d tickets, want none after the one that was applied", n)
		}
		if f.countContaining("sleep 1000") > 0 || len(f.lines("undone")) != 1 {
			t.Errorf("daemon started, or undone %d times", len(f.lines("undone")))
		}
	})
}

// Of two daemons, one ignores SIGTERM. Exactly one ticket is sent, after both have exited.
func TestTicketIsSentAfterLastDaemonExits(t *testing.T) {
	withAndWithoutCgroup(t, func(t *testing.T, opt startOptions) {
		f := newFixture(t)
		var early atomic.Bool
		v := fakevoter.NewVoter(t, func(int64) string {
			early.Store(early.Load() || len(f.liveProcesses()) > 0)
			return "A"
		})

		c := f.leasedSpec("sleep 1000", "trap '' TERM; while :; do sleep 0.05; done")
		c.Timing.Lease = 10 * time.Second
		c.Ticket, c.Voters = []byte("sealed"), []string{v.Addr}
		n := f.startNode(c, opt.noCgroup, 50*time.Millisecond)
		f.awaitRunning("trap", 1)
		f.awaitRunning("sleep 1000", 1)

		n.signal(unix.SIGKILL)
		select {
		case <-v.Tickets:
		case <-time.After(longTimeout):
			t.Fatal("no ticket")
		}

		await(t, "guardian gone", longTimeout, func() bool { return !proc.IsAlive(n.guardian.PID, n.guardian.StartTime) })
		if early.Load() || v.Requests.Load() != 1 {
			t.Errorf("%d tickets, sent while a daemon was alive: %v; want 1 and false", v.Requests.Load(), early.Load())
		}
	})
}

// No ticket may be sent if the node may be alive with a newer renewal, or if an unlord hook failed.
func TestTicketIsWithheldUnlessNodeDiedAndCleanupSucceeded(t *testing.T) {
	for name, tt := range map[string]struct {
		unlord string
		end    func(f *fixture, n *nodeProcess)
	}{
		// The node is paused past the deadline, and dies while the unlord hook runs.
		"deadline": {"cd $DIR; echo 1 >> undoing; until test -e dead; do sleep 0.01; done", func(f *fixture, n *nodeProcess) {
			n.signal(unix.SIGSTOP)
			await(n.t, "the unlord hook to start", longTimeout, func() bool { return len(f.lines("undoing")) == 1 })
			n.signal(unix.SIGKILL)
			n.cmd.Process.Wait()
			os.WriteFile(f.path("dead"), nil, 0o600)
		}},
		"unlord hook failed": {"exit 1", func(_ *fixture, n *nodeProcess) { n.signal(unix.SIGKILL) }},
		"graceful stop":      {"true", func(_ *fixture, n *nodeProcess) { n.send("stop"); n.await("ended stop"); n.await("down") }},
		"abort":              {"true", func(_ *fixture, n *nodeProcess) { n.send("abort"); n.await("ended abort"); n.await("down") }},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := newFixture(t)
			v := fakevoter.NewVoter(t, func(int64) string { return "A" })
			c := f.leasedSpec("sleep 1000")

			// Leave ample time between the soft deadline and the kill time, even for a busy machine. After the kill
			// time no process would be left to run the hooks.
			if name != "unlord hook failed" { // that hook is retried until the kill time
				c.Timing.Lease, c.Timing.Soft = testTiming.Lease+longTimeout, testTiming.Soft+longTimeout
			}

			c.UnlordHooks = []string{strings.ReplaceAll(tt.unlord, "$DIR", f.dir)}
			c.Ticket, c.Voters = []byte("sealed"), []string{v.Addr}
			n := f.startNode(c, false, 50*time.Millisecond)
			f.awaitRunning("sleep 1000", 1)

			tt.end(f, n)
			await(t, "guardian gone", longTimeout, func() bool { return !proc.IsAlive(n.guardian.PID, n.guardian.StartTime) })
			if v.Requests.Load() > 0 {
				t.Error("a ticket was sent")
			}

			left, err := listStateFiles(c.StateDir)
			if want := name == "unlord hook failed"; err != nil || (len(left) > 0) != want {
				t.Errorf("state files %q, %v; want one only if an unlord hook failed", left, err)
			}
		})
	}
}

// A program must never block on its output, even if the node does not read it.
func TestOutputDoesNotBlockWhenNodeIsPaused(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	n := f.startNode(f.spec("echo begun > "+f.path("begun")+"; sleep 0.2; head -c 1000000 /dev/zero | tr '\\0' '\\n'; echo done > "+f.path("done")+"; sleep 1000"), false, 0)
	await(t, "begun", longTimeout, func() bool { return len(f.lines("begun")) == 1 })
	n.signal(unix.SIGSTOP)
	await(t, "1 MB of output", longTimeout, func() bool { return len(f.lines("done")) == 1 })
	n.signal(unix.SIGCONT)
	n.send("stop")
	n.await("ended stop")
	n.await("down")
}

// The guardian is paused, and then both the node and the guardian are killed. Only the next sweep can clean up.
func TestSweepCleansUpAfterNodeAndGuardianAreKilled(t *testing.T) {
	withAndWithoutCgroup(t, func(t *testing.T, opt startOptions) {
		f := newFixture(t)
		c := f.leasedSpec("(setsid sleep 1000 &); exec sleep 999", "trap '' TERM; while :; do sleep 0.05; done")
		c.UnlordHooks = []string{"echo undone:$COHORT_LEGION:$COHORT_EPOCH >> " + f.path("undone")}
		n := f.startNode(c, opt.noCgroup, 50*time.Millisecond)
		f.awaitRunning("sleep 1000", 1)

		n.guardian.Signal(unix.SIGSTOP)
		n.signal(unix.SIGKILL)
		n.guardian.Signal(unix.SIGKILL)
		await(t, "guardian gone", longTimeout, func() bool { return !proc.IsAlive(n.guardian.PID, n.guardian.StartTime) })

		got, err := sweep(t.Context(), c.StateDir, 1, opt, testLog(t))
		if left := f.liveProcesses(); len(left) != 0 {
			t.Errorf("%d processes are still alive after the sweep", len(left))
		}

		want := SweptEpoch{Legion: "blue", Epoch: 7, Incarnation: 42, Undone: true}
		if err != nil || len(got) != 1 || got[0] != want {
			t.Errorf("Sweep = %+v, %v; want %+v", got, err, want)
		}
		if cleanedUp := f.lines("undone"); len(cleanedUp) != 1 || !strings.Contains(cleanedUp[0], "blue:7") {
			t.Errorf("undone %q, want it once, with legion and epoch", cleanedUp)
		}
		if got, err := sweep(t.Context(), c.StateDir, 1, opt, testLog(t)); err != nil || len(got) != 0 {
			t.Errorf("second Sweep = %+v, %v; want nothing", got, err)
		}
	})
}

// The sweep also finds a process that has cleared its environment, by its rlimit tag.
func TestSweepFindsProcessByRlimitTag(t *testing.T) {
	t.Parallel()
	testSweepFindsHiddenProcess(t, "")
}

// A daemon that runs as root can become a user that no option names.
func TestSweepFindsProcessThatChangedUser(t *testing.T) {
	t.Parallel()
	if os.Geteuid() != 0 {
		testenv.SkipOrFail(t, "requires root")
	}
	testSweepFindsHiddenProcess(t, testenv.RequireProgram(t, "setpriv")+" --reuid=64003 ")
}

func testSweepFindsHiddenProcess(t *testing.T, wrapper string) {
	f := newFixture(t)
	c := withIsolation(f.leasedSpec("(setsid "+wrapper+"env -i sh -c 'while :; do sleep 0.05; done' "+f.envMarker+" &); exec sleep 999"), IsolateOff)
	n := f.startNode(c, true, 50*time.Millisecond)
	hidden := func() []proc.Process {
		all, err := proc.List()
		if err != nil {
			t.Fatal(err)
		}
		return slices.DeleteFunc(all, func(p proc.Process) bool {
			return p.IsZombie() || !strings.HasPrefix(commandOf(p.PID), "sh -c while") || !strings.HasSuffix(commandOf(p.PID), f.envMarker)
		})
	}

	await(t, "the process without an environment", longTimeout, func() bool { return len(hidden()) == 1 })
	n.guardian.Signal(unix.SIGSTOP)
	n.signal(unix.SIGKILL)
	n.guardian.Signal(unix.SIGKILL)
	await(t, "guardian gone", longTimeout, func() bool { return !proc.IsAlive(n.guardian.PID, n.guardian.StartTime) })
	if got, err := sweep(t.Context(), c.StateDir, 1, startOptions{noCgroup: true}, testLog(t)); err != nil || len(got) != 1 {
		t.Errorf("Sweep = %+v, %v; want one", got, err)
	}

	for _, p := range hidden() {
		t.Error("process survived the sweep")
		p.Signal(unix.SIGKILL)
	}
}

// The node restarts right after SIGKILL. The sweep lets the old guardian finish its shutdown.
func TestSweepLetsGuardianFinish(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	c := f.leasedSpec("trap '' TERM; while :; do sleep 0.05; done")
	c.Timing.Lease = 10 * time.Second // leave time for the hook
	c.UnlordHooks = []string{"sleep 2; echo undone >> " + f.path("undone")}
	n := f.startNode(c, false, 50*time.Millisecond)
	f.awaitRunning("trap", 1)

	n.signal(unix.SIGKILL)
	got, err := Sweep(t.Context(), c.StateDir, 1, "", testLog(t))
	if err != nil || len(got) != 1 || !got[0].Undone {
		t.Errorf("Sweep = %+v, %v", got, err)
	}
	if left, cleanedUp := f.liveProcesses(), f.lines("undone"); len(left) != 0 || len(cleanedUp) != 1 {
		t.Errorf("%d programs live, undone %d times; want none, once", len(left), len(cleanedUp))
	}
}

// The sweep kills a paused guardian of a dead node, with all its processes.
func TestSweepKillsPausedGuardian(t *testing.T) {
	withAndWithoutCgroup(t, func(t *testing.T, opt startOptions) {
		f := newFixture(t)
		c := f.spec("(setsid sleep 1000 &); exec sleep 999")
		c.UnlordHooks = []string{"exit 1"}
		n := f.startNode(c, opt.noCgroup, 0)
		f.awaitRunning("sleep 1000", 1)

		n.guardian.Signal(unix.SIGSTOP)
		n.signal(unix.SIGKILL)
		await(t, "node gone", longTimeout, func() bool { return !alivePid(n.cmd.Process.Pid) })
		got, err := sweep(t.Context(), c.StateDir, 1, opt, testLog(t))
		if err != nil || len(got) != 1 || got[0].Undone || got[0].Failure != "unlord hook 1 failed: exit status 1" {
			t.Errorf("Sweep = %+v, %v; want one whose hook failed", got, err)
		}
		if left := f.liveProcesses(); len(left) != 0 {
			t.Errorf("%d processes are still alive after the sweep", len(left))
		}
	})
}

func TestSweepHandlesMissingCorruptAndPreRebootState(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	if got, err := Sweep(t.Context(), dir+"/none", 1, "", testLog(t)); err != nil || len(got) != 0 {
		t.Errorf("Sweep of no directory = %+v, %v", got, err)
	}

	os.WriteFile(dir+"/x"+stateFileSuffix, []byte("{"), 0o600)
	if got, err := Sweep(t.Context(), dir, 1, "", testLog(t)); err != nil || len(got) != 0 {
		t.Errorf("Sweep of a corrupt file = %+v, %v; want it renamed", got, err)
	}
	if _, err := os.Stat(dir + "/x" + stateFileSuffix + ".broken"); err != nil {
		t.Error(err)
	}

	os.WriteFile(dir+"/empty"+stateFileSuffix, nil, 0o600)
	_, sweepErr := Sweep(t.Context(), dir, 1, "", testLog(t))
	if left, _ := filepath.Glob(dir + "/empty*"); sweepErr != nil || len(left) > 0 {
		t.Errorf("Sweep of a file that a power failure emptied = %v, and left %q", sweepErr, left)
	}

	// After a reboot the PID belongs to another process, in this case the test itself.
	self, err := proc.Stat(os.Getpid())
	if err != nil {
		t.Fatal(err)
	}

	n := stateFile{Token: newToken(), PID: self.PID, StartTime: self.StartTime, KernelBootID: "another", Legion: "blue", Epoch: 3}
	if err := n.write(dir + "/x" + stateFileSuffix); err != nil {
		t.Fatal(err)
	}
	if got, err := Sweep(t.Context(), dir, 1, "", testLog(t)); err != nil || len(got) != 1 || !got[0].Undone {
		t.Errorf("Sweep after a reboot = %+v, %v", got, err)
	}
}
