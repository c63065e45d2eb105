//go:build integration

package daemons

import (
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/daemons/internal/guardian"
	"github.com/cohortd/cohort/daemons/internal/proc"
	"github.com/cohortd/cohort/internal/sys/clock"
	"github.com/cohortd/cohort/internal/testenv"
)

// requirePIDNamespaces reports a missing prerequisite if the current user cannot create a PID namespace.
func requirePIDNamespaces(t *testing.T) {
	t.Helper()
	if err := guardian.ProbePIDNamespace("/proc/self/exe"); err != nil {
		testenv.SkipOrFail(t, fmt.Sprintf("cannot create a PID namespace: %v", err))
	}
}

// withoutSysAdmin runs start on a thread whose children lack CAP_SYS_ADMIN, which namespaces require.
func withoutSysAdmin(t *testing.T, start func()) {
	t.Helper()
	withoutCapability(t, unix.CAP_SYS_ADMIN, start)
}

// withoutCapability runs start on a thread whose children lack a capability.
func withoutCapability(t *testing.T, capability uintptr, start func()) {
	t.Helper()
	done := make(chan error)
	go func() {
		runtime.LockOSThread() // never unlocked, so the thread exits with this goroutine
		err := unix.Prctl(unix.PR_CAPBSET_DROP, capability, 0, 0, 0)
		if err == nil || os.Getuid() != 0 { // only root has the capability to begin with
			err = nil
			start()
		}
		done <- err
	}()

	if err := <-done; err != nil {
		t.Fatal(err)
	}
}

// findInit returns the init process of a guardian's PID namespace.
func findInit(t *testing.T, guardian int) (p proc.Process, found bool) {
	t.Helper()
	for _, pid := range proc.Children(guardian) {
		if p, err := proc.Stat(pid); err == nil && p.Session == guardian {
			return p, true
		}
	}
	return proc.Process{}, false
}

// withIsolation sets the isolation mode of all daemons in c.
func withIsolation(c Spec, how Isolation) Spec {
	for i := range c.Daemons {
		c.Daemons[i].Isolate = how
	}
	return c
}

// The node and the guardian are killed at once, so neither can clean up. In a PID namespace the kernel also kills
// daemonized processes. Without one, they survive until the next sweep.
func TestBackgroundProcessDiesWithGuardianOnlyWhenIsolated(t *testing.T) {
	for name, how := range map[string]Isolation{"isolated": IsolateAuto, "not isolated": IsolateOff} {
		t.Run(name, func(t *testing.T) {
			if how != IsolateOff {
				requirePIDNamespaces(t)
			}

			withAndWithoutCgroup(t, func(t *testing.T, opt startOptions) {
				f := newFixture(t)
				p := newHeartbeatFile(t)
				c := withIsolation(f.leasedSpec("(setsid sh -c '"+p.command()+"; true' &); exec sleep 1000"), how)
				c.Timing.Lease = longTimeout // keep the lease from expiring
				n := f.startNode(c, opt.noCgroup, 50*time.Millisecond)
				f.awaitRunning("sleep 1000", 1)
				await(t, "heartbeats", longTimeout, func() bool { return p.last(t) > 0 })

				n.signal(unix.SIGSTOP) // otherwise the node would clean up after the guardian
				n.guardian.Signal(unix.SIGKILL)
				killed := clock.System{}.Now().Boot
				n.signal(unix.SIGKILL)
				if how != IsolateOff {
					took := f.awaitNone(longTimeout)
					t.Logf("last beat %v after SIGKILL, all gone %v after", p.last(t)-killed, took)
					if p.last(t) > killed+testTiming.Kill/2 { // the lease that remains when the kill timer fires
						t.Errorf("last beat %v after node and guardian were killed", p.last(t)-killed)
					}
				} else {
					await(t, "heartbeats to continue", longTimeout, func() bool { return p.last(t) > killed+300*time.Millisecond })
					await(t, "the direct child to exit", longTimeout, func() bool { return f.countContaining("sleep 1000") == 0 })
				}
				if got, err := sweep(t.Context(), c.StateDir, 1, opt, testLog(t)); err != nil || len(got) != 1 || len(f.liveProcesses()) != 0 {
					t.Errorf("Sweep = %+v, %v; %d programs live", got, err, len(f.liveProcesses()))
				}
			})
		})
	}
}

// With the node and the guardian both paused, the kernel timer kills the guardian, and with it the daemonized processes
// in its namespace.
func TestKillTimerKillsIsolatedBackgroundProcess(t *testing.T) {
	requirePIDNamespaces(t)
	t.Parallel()
	f := newFixture(t)
	p := newHeartbeatFile(t)
	n := f.startNode(f.leasedSpec("(setsid sh -c '"+p.command()+"; true' &); exec sleep 1000"), false, 50*time.Millisecond)
	f.awaitRunning("sleep 1000", 1)
	await(t, "heartbeats", longTimeout, func() bool { return p.last(t) > 0 })

	n.guardian.Signal(unix.SIGSTOP)
	n.signal(unix.SIGSTOP)
	stopped := clock.System{}.Now().Boot
	f.awaitNone(longTimeout)

	t.Logf("last beat %v after the stop, of a lease of %v with %v kill time", p.last(t)-stopped, testTiming.Lease, testTiming.Kill)
	if end := stopped + testTiming.Lease; p.last(t) >= end {
		t.Errorf("last beat %v after the end of the lease", p.last(t)-end)
	}

	n.signal(unix.SIGCONT)
	n.await("ended guardian lost")
	n.await("down")
	if left := proc.Children(n.cmd.Process.Pid); len(left) != 0 {
		t.Errorf("%d processes are still to be reaped by the node", len(left))
	}
}

// Hooks run in the host's PID namespace and daemons in their own. Status reports a daemon's host PID.
func TestHooksRunOutsidePIDNamespace(t *testing.T) {
	requirePIDNamespaces(t)
	withAndWithoutCgroup(t, func(t *testing.T, opt startOptions) {
		f := newFixture(t)
		where := func(name string) string {
			return "echo $$ $(readlink /proc/$$/ns/pid) $(readlink /proc/self/ns/pid) >> " + f.path(name)
		}
		unrelated := exec.Command("sleep", "1000")
		if err := unrelated.Start(); err != nil {
			t.Fatal(err)
		}

		c := f.spec("echo $$ $(readlink /proc/self/ns/pid) >> " + f.path("daemon") + "; exec sleep 1000")
		c.LordHooks = []string{where("lord")}
		c.UnlordHooks = []string{where("unlord"), fmt.Sprintf("kill %d", unrelated.Process.Pid)}
		g := f.startGuardian(c, opt, testLog(t))
		await(t, "running", longTimeout, func() bool {
			s, _ := stateOf(g, "d0")
			return s == Running && len(f.lines("daemon")) == 2 && f.countContaining("sleep 1000") == 1
		})

		host, err := os.Readlink("/proc/self/ns/pid")
		if err != nil {
			t.Fatal(err)
		}

		s := g.Status()[0]
		if d := f.lines("daemon"); d[1] == host || d[0] == fmt.Sprint(s.PID) || !s.Isolated {
			t.Errorf("daemon sees PID and namespace %q, host sees %d and %s, isolated: %v", d, s.PID, host, s.Isolated)
		}
		if pid := f.awaitFirstProcess().PID; pid != s.PID {
			t.Errorf("Status has PID %d, want host PID %d", s.PID, pid)
		}

		text, err := os.ReadFile("/proc/sys/kernel/pid_max")
		if err != nil {
			t.Fatal(err)
		}

		pidMax, _ := strconv.Atoi(strings.TrimSpace(string(text)))
		if inner, _ := strconv.Atoi(f.lines("daemon")[0]); unix.Access("/proc/sys/kernel/ns_last_pid", unix.W_OK) == nil && inner < pidMax/2 {
			t.Errorf("daemon's namespace PID %d is in the lower half of pid_max %d", inner, pidMax)
		}

		g.Stop(0)
		awaitClosed(t, "down", g.Down(), longTimeout)
		for _, hook := range []string{"lord", "unlord"} {
			if h := f.lines(hook); len(h) != 3 || h[1] != host || h[2] != host {
				t.Errorf("%s hook sees PID and namespaces %q, want %s", hook, h, host)
			}
		}

		if unrelated.Wait() == nil || !g.Outcome().Undone {
			t.Errorf("unlord hook could not signal a host process: %+v", g.Outcome())
		}
	})
}

// With or without a namespace, background processes get SIGTERM and the grace period, and Down waits for all of them.
func TestStopWaitsForBackgroundProcesses(t *testing.T) {
	for name, how := range map[string]Isolation{"isolated": IsolateAuto, "not isolated": IsolateOff} {
		t.Run(name, func(t *testing.T) {
			if how != IsolateOff {
				requirePIDNamespaces(t)
			}

			withAndWithoutCgroup(t, func(t *testing.T, opt startOptions) {
				f := newFixture(t)
				polite := "trap 'sleep 0.3; echo clean >> " + f.path("clean") + "; exit' TERM; echo up >> " + f.path("up") + "; while :; do sleep 0.02; done"
				os.WriteFile(f.path("polite"), []byte("#!/bin/sh\n"+polite+"\n"), 0o755)
				c := withIsolation(f.spec("(setsid "+f.path("polite")+" &); (setsid sh -c 'setsid sleep 998 & sleep 999; true' &); exec sleep 1000", "sleep 1001"), how)
				c.UnlordHooks = []string{"echo undone >> " + f.path("undone")}
				g := f.startGuardian(c, opt, testLog(t))
				await(t, "all in the background", longTimeout, func() bool {
					return len(f.lines("up")) == 1 && f.countExact("sleep 998") == 1 && f.countExact("sleep 999") == 1 && f.countExact("sleep 1001") == 1
				})

				g.Stop(longTimeout)
				took := time.Now()
				awaitClosed(t, "down", g.Down(), longTimeout)
				t.Logf("down after %v", time.Since(took))
				if n := len(f.liveProcesses()); n != 0 || len(f.lines("clean")) != 1 || len(f.lines("undone")) != 1 {
					t.Errorf("%d alive, %d exited cleanly, unlord hook ran %d times; want 0, 1, 1", n, len(f.lines("clean")), len(f.lines("undone")))
				}
				if !isGone(g.PID()) {
					t.Error("the guardian process still exists")
				}
			})
		})
	}
}

func isGone(pid int) bool {
	_, err := proc.Stat(pid)
	return err != nil
}

// Killing init kills all daemons. They are restarted in a new namespace.
func TestDaemonsRestartWhenInitIsKilled(t *testing.T) {
	requirePIDNamespaces(t)
	withAndWithoutCgroup(t, func(t *testing.T, opt startOptions) {
		f := newFixture(t)
		g := f.startGuardian(f.spec("(setsid sleep 1000 &); exec sleep 999", "exec sleep 998"), opt, testLog(t))
		up := func() bool {
			for _, s := range g.Status() {
				if s.State != Running || !s.Isolated {
					return false
				}
			}
			return f.countExact("sleep 1000") == 1 && f.countExact("sleep 999") == 1 && f.countExact("sleep 998") == 1
		}

		await(t, "all running", longTimeout, up)
		first, found := findInit(t, g.PID())
		if !found {
			t.Fatal("no init")
		}

		for _, sig := range []unix.Signal{unix.SIGTERM, unix.SIGINT, unix.SIGHUP, unix.SIGUSR1} {
			first.Signal(sig) // ignored
		}
		before := f.liveProcesses()
		unix.Kill(before[0].PID, unix.SIGSTOP) // a paused process is killed too
		first.Signal(unix.SIGKILL)

		await(t, "all gone", longTimeout, func() bool {
			for _, p := range before {
				if proc.IsAlive(p.PID, p.StartTime) {
					return false
				}
			}
			return true
		})
		await(t, "all running again", longTimeout, up)

		second, found := findInit(t, g.PID())
		if !found || second.PID == first.PID || second.StartTime < first.StartTime {
			t.Errorf("the second init is %+v, after %+v", second, first)
		}

		for _, s := range g.Status() {
			if s.Restarts < 1 || s.Restarts > 3 {
				t.Errorf("%s was restarted %d times", s.Name, s.Restarts)
			}
		}

		g.Stop(0)
		awaitClosed(t, "down", g.Down(), longTimeout)
		if n := len(f.liveProcesses()); n != 0 {
			t.Errorf("%d processes are still alive", n)
		}
	})
}

// Killing init during a shutdown only makes the shutdown faster.
func TestShutdownCompletesWhenInitIsKilled(t *testing.T) {
	requirePIDNamespaces(t)
	t.Parallel()
	f := newFixture(t)
	g := f.startGuardian(f.spec("trap 'echo term >> "+f.path("term")+"' TERM; echo up >> "+f.path("up")+"; while :; do sleep 0.02; done"), startOptions{}, testLog(t))
	await(t, "running, and its trap set", longTimeout, func() bool { s, _ := stateOf(g, "d0"); return s == Running && len(f.lines("up")) == 1 })

	g.Stop(longTimeout)
	await(t, "TERM", longTimeout, func() bool { return len(f.lines("term")) > 0 })
	p, _ := findInit(t, g.PID())
	p.Signal(unix.SIGKILL)
	awaitClosed(t, "down", g.Down(), 5*time.Second)
	if len(f.liveProcesses()) != 0 || !g.Outcome().Undone {
		t.Errorf("%d live, Outcome = %+v", len(f.liveProcesses()), g.Outcome())
	}
}

// Orphans that exit inside the namespace do not remain as zombies.
func TestInitReapsOrphans(t *testing.T) {
	requirePIDNamespaces(t)
	t.Parallel()
	f := newFixture(t)
	g := f.startGuardian(f.spec("i=0; while [ $i -lt 50 ]; do (sleep 0 &); i=$((i+1)); done; echo up >> "+f.path("up")+"; exec sleep 1000"), startOptions{}, testLog(t))
	await(t, "up", longTimeout, func() bool { return len(f.lines("up")) == 1 })

	p, found := findInit(t, g.PID())
	if !found {
		t.Fatal("no init")
	}
	await(t, "init to have no children", longTimeout, func() bool { return len(proc.Children(p.PID)) == 0 })
	if !proc.IsAlive(p.PID, p.StartTime) {
		t.Error("init has exited")
	}
}

// A pidfile must contain a host PID, so such a daemon turns isolation off.
func TestPidfileDaemonDisablesIsolation(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	c := f.spec("exec sleep 1000", f.daemonizeCommand("exec sleep 999"))
	c.Daemons[1].Pidfile = f.path("pid")
	g := f.startGuardian(c, startOptions{}, testLog(t))
	await(t, "both running", longTimeout, func() bool {
		s := g.Status()
		return s[0].State == Running && s[1].State == Running
	})

	for _, s := range g.Status() {
		if s.Isolated || proc.PIDNamespaceDepth(s.PID) != proc.PIDNamespaceDepth(os.Getpid()) {
			t.Errorf("%s is isolated", s.Name)
		}
	}

	if pid, err := proc.ReadPidfile(f.path("pid"), nil); err != nil || pid != g.Status()[1].PID {
		t.Errorf("pidfile contains %d, %v; Status has %d", pid, err, g.Status()[1].PID)
	}
	if _, found := findInit(t, g.PID()); found {
		t.Error("unexpected init process")
	}
}

// If namespaces are not permitted, daemons run without one, and that is logged once.
func TestIsolationFallsBackWithoutCapSysAdmin(t *testing.T) {
	withAndWithoutCgroup(t, func(t *testing.T, opt startOptions) {
		f := newFixture(t)
		var log strings.Builder
		c := f.spec("(setsid sleep 1000 &); exec sleep 999", "exec sleep 998")
		var g *Guardian
		withoutSysAdmin(t, func() { g = f.startGuardian(c, opt, bufferLog(&log)) })

		await(t, "all running", longTimeout, func() bool {
			s := g.Status()
			return s[0].State == Running && s[1].State == Running && f.countExact("sleep 1000") == 1
		})
		if s := g.Status()[0]; s.Isolated || proc.PIDNamespaceDepth(s.PID) != proc.PIDNamespaceDepth(os.Getpid()) {
			t.Errorf("Status = %+v", s)
		}

		g.Stop(0)
		awaitClosed(t, "down", g.Down(), longTimeout)
		if n := len(f.liveProcesses()); n != 0 {
			t.Errorf("%d processes are still alive", n)
		}
		if n := strings.Count(log.String(), "PID namespace unavailable"); n != 1 {
			t.Errorf("fallback was logged %d times, want once:\n%s", n, log.String())
		}

		withoutSysAdmin(t, func() {
			if g, err := start(withIsolation(c, IsolateOn), opt, testLog(t)); err == nil || !strings.Contains(err.Error(), "daemon-pid-namespace") {
				t.Errorf("start with required isolation = %v, want a daemon-pid-namespace error", err)
				if err == nil {
					g.Kill()
				}
			}
		})
	})
}

func TestRequiredIsolationRejectsPidfileDaemon(t *testing.T) {
	requirePIDNamespaces(t)
	t.Parallel()
	f := newFixture(t)
	g := f.startGuardian(withIsolation(f.spec("exec sleep 1000"), IsolateOn), startOptions{}, testLog(t))
	await(t, "running", longTimeout, func() bool { s := g.Status()[0]; return s.State == Running && s.Isolated })
	c := withIsolation(f.spec("true"), IsolateOn)
	c.Daemons[0].Pidfile = f.path("pid")
	if g, err := start(c, startOptions{}, testLog(t)); err == nil {
		g.Kill()
		t.Error("a daemon with a pidfile was isolated")
	}
}

// A guardian that runs only hooks creates no namespace.
func TestNoInitWithoutDaemons(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	c := f.spec()
	c.LordHooks = []string{"echo up >> " + f.path("up")}
	g := f.startGuardian(c, startOptions{}, testLog(t))
	await(t, "up", longTimeout, func() bool { return len(f.lines("up")) == 1 })
	if _, found := findInit(t, g.PID()); found {
		t.Error("unexpected init process")
	}
	g.Stop(0)
	awaitClosed(t, "down", g.Down(), longTimeout)
}

// A process whose main thread has exited appears as a zombie in /proc, but is still running and must be killed.
func TestKillTerminatesProcessWhoseMainThreadExited(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	p := newHeartbeatFile(t)
	g := f.startGuardian(withIsolation(f.spec("(setsid "+os.Args[0]+" headless "+p.path+" &); exec sleep 1000"), IsolateOff), startOptions{noCgroup: true}, testLog(t))
	await(t, "heartbeats after the main thread exited", longTimeout, func() bool {
		for _, q := range proc.Descendants(g.PID()) {
			if q.State == 'Z' && q.Threads > 1 {
				return p.last(t) > 0
			}
		}
		return false
	})

	g.Kill()
	awaitClosed(t, "down", g.Down(), longTimeout)
	down := clock.System{}.Now().Boot
	await(t, "time for another beat", longTimeout, func() bool { return clock.System{}.Now().Boot > down+50*time.Millisecond })
	if last := p.last(t); last > down {
		t.Errorf("a beat %v after Down", last-down)
	}
}
