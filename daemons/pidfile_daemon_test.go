//go:build integration

package daemons

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/daemons/internal/proc"
	"github.com/cohortd/cohort/internal/testenv"
)

func TestPidfileDaemonMemcachedIsRestarted(t *testing.T) {
	testenv.RequireProgram(t, "memcached")
	withAndWithoutCgroup(t, func(t *testing.T, opt startOptions) {
		f := newFixture(t)
		port := testenv.FreePort(t)
		command := fmt.Sprintf("memcached -d -l 127.0.0.1 -p %d -P %s", port, f.path("pid"))
		if os.Getuid() == 0 {
			command += " -u root"
		}

		c := f.spec()
		c.Daemons = []Daemon{{Name: "memcached", Command: command, Pidfile: f.path("pid")}}
		g := f.startGuardian(c, opt, testLog(t))
		running := func() (pid int) {
			await(t, "running", longTimeout, func() bool {
				var s State
				s, pid = stateOf(g, "memcached")
				return s == Running
			})
			return pid
		}

		first := running()
		if b, _ := proc.ReadPidfile(f.path("pid"), nil); b != first {
			t.Errorf("running as %d, but pidfile contains %d", first, b)
		}

		unix.Kill(first, unix.SIGKILL)
		took := await(t, "death noticed", longTimeout, func() bool {
			s, pid := stateOf(g, "memcached")
			return s != Running || pid != first
		})

		t.Logf("death of a self-daemonised program noticed after %v", took.Round(time.Millisecond))
		second := running()
		if second == first {
			t.Errorf("pid %d again, want another", second)
		}
		await(t, "exactly one process", longTimeout, func() bool { return len(f.liveProcesses()) == 1 }) // the launcher may exit later
		if s := g.Status()[0]; s.Restarts != 1 {
			t.Errorf("Status = %+v, want one restart", s)
		}

		g.Stop(0)
		awaitClosed(t, "down", g.Down(), longTimeout)
		if n := len(f.liveProcesses()); n != 0 {
			t.Errorf("%d processes are still alive", n)
		}
	})
}

// daemonizeCommand returns a command that runs program in the background and writes a pidfile.
func (f *fixture) daemonizeCommand(program string) string {
	return fmt.Sprintf("setsid sh -c 'echo $$ > %s; %s' >/dev/null 2>&1 &", f.path("pid"), program)
}

func TestStalePidfileDoesNotAffectUnrelatedProcess(t *testing.T) {
	withAndWithoutCgroup(t, func(t *testing.T, opt startOptions) {
		f := newFixture(t)
		unrelated := exec.Command("sleep", "1000")
		if err := unrelated.Start(); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { unrelated.Process.Kill(); unrelated.Wait() })

		other, err := proc.Stat(unrelated.Process.Pid)
		if err != nil {
			t.Fatal(err)
		}

		os.WriteFile(f.path("pid"), fmt.Append(nil, other.PID, "\n"), 0o600)
		c := f.spec()
		// Like many programs, this one refuses to start if its pidfile exists.
		c.Daemons = []Daemon{{Name: "smart", Command: "test ! -e " + f.path("pid") + " || exit 1; " + f.daemonizeCommand("exec sleep 999"), Pidfile: f.path("pid")}}
		g := f.startGuardian(c, opt, testLog(t))
		await(t, "running", longTimeout, func() bool { s, pid := stateOf(g, "smart"); return s == Running && pid != other.PID })

		os.WriteFile(f.path("pid"), fmt.Append(nil, other.PID, "\n"), 0o600) // overwrite it while the daemon runs
		_, pid := stateOf(g, "smart")
		unix.Kill(pid, unix.SIGKILL)
		await(t, "running again", longTimeout, func() bool {
			s, now := stateOf(g, "smart")
			return s == Running && now != pid
		})
		if _, now := stateOf(g, "smart"); now == other.PID {
			t.Error("the unrelated process was adopted")
		}

		os.WriteFile(f.path("pid"), fmt.Append(nil, other.PID, "\n"), 0o600)
		g.Stop(0)
		awaitClosed(t, "down", g.Down(), longTimeout)
		if !proc.IsAlive(other.PID, other.StartTime) {
			t.Error("the unrelated process was killed")
		}
		if n := len(f.liveProcesses()); n != 0 {
			t.Errorf("%d processes are still alive", n)
		}
	})
}

// The master process is killed and its untagged worker survives. The worker must be killed before the restart.
func TestPidfileDaemonWorkersAreKilledBeforeRestart(t *testing.T) {
	withAndWithoutCgroup(t, func(t *testing.T, opt startOptions) {
		f := newFixture(t)
		c := f.spec()
		c.Daemons = []Daemon{{Name: "smart", Command: f.daemonizeCommand(os.Args[0] + " bare sleep 1000 & wait"), Pidfile: f.path("pid")}}
		g := f.startGuardian(c, opt, testLog(t))

		up := func(before int) (master int) {
			await(t, "a master and its worker", longTimeout, func() bool {
				var s State
				s, master = stateOf(g, "smart")
				return s == Running && master != before && slices.ContainsFunc(workers(g), func(p proc.Process) bool { return p.PPID == master })
			})
			return master
		}

		master := up(0)
		for range 3 {
			unix.Kill(master, unix.SIGKILL)
			master = up(master)
			if n := len(workers(g)); n != 1 {
				t.Fatalf("%d workers after a restart, want one", n)
			}
		}
	})
}

// workers returns the worker processes, identified by their command line because they have no tag.
func workers(g *Guardian) []proc.Process {
	return slices.DeleteFunc(proc.Descendants(g.PID()), func(p proc.Process) bool { return p.IsZombie() || commandOf(p.PID) != "sleep 1000" })
}

func TestPidfileDaemonSuccessorIsAdopted(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	c := f.spec()

	// On SIGUSR2 the program starts a successor, which rewrites the pidfile, and then exits.
	program := f.path("program")
	os.WriteFile(program, []byte("#!/bin/sh\ntrap 'setsid "+program+" & sleep 3; exit 0' USR2\necho $$ > "+f.path("pid")+"\nwhile :; do sleep 0.02; done\n"), 0o755)
	c.Daemons = []Daemon{{Name: "smart", Command: "setsid " + program + " >/dev/null 2>&1 &", Pidfile: f.path("pid")}}
	g := f.startGuardian(c, startOptions{}, testLog(t))
	var first int
	await(t, "running", longTimeout, func() bool {
		var s State
		s, first = stateOf(g, "smart")
		return s == Running
	})

	unix.Kill(first, unix.SIGUSR2)
	await(t, "the successor adopted", longTimeout, func() bool { s, pid := stateOf(g, "smart"); return s == Running && pid != first })
	if s := g.Status()[0]; s.Restarts != 0 || !alivePid(s.PID) {
		t.Errorf("Status = %+v, want the successor alive and no restart", s)
	}
}

func alivePid(pid int) bool {
	p, err := proc.Stat(pid)
	return err == nil && !p.IsZombie()
}

func TestPidfileDaemonFailsWithoutPidfile(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	c := f.spec()
	c.Daemons = []Daemon{
		{Name: "silent", Command: "(setsid sleep 1000 &)", Pidfile: f.path("none"), Freq: 1},
		{Name: "failing", Command: "exit 4", Pidfile: f.path("none2"), Freq: 1},
	}

	g := f.startGuardian(c, startOptions{}, testLog(t))
	await(t, "both failed", longTimeout, func() bool {
		s := g.Status()
		return s[0].LastExit == "no pidfile" && s[1].LastExit == "exit status 4"
	})
	await(t, "started again", longTimeout, func() bool {
		if n := f.countExact("sleep 1000"); n > 1 {
			t.Fatalf("%d copies", n)
		}
		return g.Status()[0].Restarts >= 1 && f.countExact("sleep 1000") == 1
	})
}

// A program that has not written its pidfile yet is still stopped.
func TestPidfileDaemonIsStoppedWhileStarting(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	c := f.spec()
	c.Daemons = []Daemon{{Name: "slow", Command: "(setsid sh -c 'sleep 1000; true' &)", Pidfile: f.path("pid"), Freq: 100}}
	g := f.startGuardian(c, startOptions{}, testLog(t))
	await(t, "in the background", longTimeout, func() bool { return f.countExact("sleep 1000") == 1 })
	g.Stop(time.Minute)
	awaitClosed(t, "down", g.Down(), longTimeout) // by SIGTERM, long before the grace period expires
	if n := len(f.liveProcesses()); n != 0 {
		t.Errorf("%d processes are still alive", n)
	}
}

func TestSupervisorReplacesLostGuardian(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	program := func(n int) string { return fmt.Sprintf("%s exec sleep %d", "true "+f.envMarker+";", n) }
	s := NewSupervisor([]Daemon{
		{Name: "a", Command: program(1000)},
		{Name: "legion's", Legion: "blue", Command: program(1001)},
		{Name: "b", Command: "trap '' TERM; while :; do sleep 0.05; done", StopGrace: 100 * time.Millisecond},
	}, "n1", 1, f.path("state"), "", testLog(t))

	ctx, cancel := context.WithCancel(t.Context())
	ready := make(chan struct{})
	done := make(chan error, 1)
	go func() { done <- s.Run(ctx, func() { close(ready) }) }()
	awaitClosed(t, "ready", ready, longTimeout)

	running := func() bool {
		all := s.Status()
		return len(all) == 2 && all[0].State == Running && all[1].State == Running
	}

	await(t, "both running", longTimeout, running)
	lost := s.Guardians()[0]
	lost.process.Signal(unix.SIGKILL)
	awaitClosed(t, "down", lost.Down(), longTimeout)
	await(t, "both running under another guardian", longTimeout, func() bool { return s.Guardians()[0] != lost && running() })

	var pids []int
	for _, st := range s.Status() {
		pids = append(pids, st.PID)
	}
	cancel()

	select {
	case err := <-done:
		if err != nil {
			t.Error(err)
		}
	case <-time.After(longTimeout):
		t.Fatal("Run does not return")
	}

	for _, pid := range pids {
		if alivePid(pid) {
			t.Errorf("daemon %d is still alive", pid)
		}
	}
	if left, err := listStateFiles(f.path("state")); err != nil || len(left) != 0 {
		t.Errorf("state files %q, %v", left, err)
	}
}

func TestSupervisorFailsWhenDaemonCannotStart(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	s := NewSupervisor([]Daemon{{Name: "a", Command: "sleep 1000"}, {Name: "b", Command: " "}}, "n1", 1, f.path("state"), "", testLog(t))
	if err := s.Run(t.Context(), func() { t.Error("ready") }); err == nil {
		t.Error("Run succeeded although a daemon cannot be started")
	}
	if st := s.Status(); len(st) != 1 || st[0].State != Stopped {
		t.Errorf("Status = %+v, want the first one stopped", st)
	}
}
