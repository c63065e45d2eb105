//go:build integration

package daemons

import (
	"context"
	"os"
	"os/exec"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/daemons/internal/proc"
)

// smartDaemon returns a daemon whose master and worker both ignore SIGTERM.
func (f *fixture) smartDaemon() Daemon {
	f.t.Helper()
	program := f.path("program")
	if err := os.WriteFile(program, []byte("trap '' TERM\nsleep 1000 &\necho $$ > "+f.path("pid")+"\nwait\n"), 0o600); err != nil {
		f.t.Fatal(err)
	}
	return Daemon{Name: "smart", Command: "setsid sh " + program + " >/dev/null 2>&1 &", Pidfile: f.path("pid"), StopGrace: 200 * time.Millisecond}
}

// runOutside runs command without a guardian, and returns the process that the pidfile then names.
func (f *fixture) runOutside(command string) proc.Process {
	f.t.Helper()
	cmd := exec.Command("sh", "-c", command)
	cmd.Env = append(os.Environ(), f.envMarker)
	if err := cmd.Run(); err != nil {
		f.t.Fatal(err)
	}

	var p proc.Process
	await(f.t, "the pidfile", longTimeout, func() bool {
		pid, _ := proc.ReadPidfile(f.path("pid"), nil)
		p, _ = proc.Stat(pid)
		return p.PID != 0
	})
	return p
}

func awaitPID(t *testing.T, g *Guardian, want func(pid int) bool) {
	t.Helper()
	awaitRenewed(t, g, "the daemon to run", func() bool { s, pid := stateOf(g, "smart"); return s == Running && want(pid) })
}

func TestAdoptedDaemonIsStoppedWithItsWorkers(t *testing.T) {
	for name, stop := range map[string]func(*Guardian){
		"stop":            func(g *Guardian) { g.Stop(300 * time.Millisecond) },
		"lease expires":   func(*Guardian) {},
		"guardian killed": func(g *Guardian) { g.process.Signal(unix.SIGKILL) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := newFixture(t)
			c := f.leasedSpec()
			c.Daemons = []Daemon{f.smartDaemon()}
			running := f.runOutside(c.Daemons[0].Command)
			g := f.startGuardian(c, startOptions{}, testLog(t))
			awaitPID(t, g, func(pid int) bool { return pid == running.PID })
			f.awaitRunning(f.path("program"), 1)

			stop(g)
			awaitClosed(t, "down", g.Down(), longTimeout)
			if left := f.liveProcesses(); len(left) != 0 {
				t.Errorf("processes are still alive: %+v", left)
			}
			if left, _ := os.ReadDir(c.StateDir); len(left) != 0 {
				t.Errorf("files are left in the state directory: %v", left)
			}
		})
	}
}

func TestAdoptedDaemonIsReplacedWithoutItsWorkers(t *testing.T) {
	for name, end := range map[string]func(*Guardian, proc.Process){
		"restart": func(g *Guardian, _ proc.Process) { g.Restart("smart") },
		"crash":   func(_ *Guardian, p proc.Process) { p.Signal(unix.SIGKILL) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := newFixture(t)
			c := f.spec()
			c.Daemons = []Daemon{f.smartDaemon()}
			running := f.runOutside(c.Daemons[0].Command)
			old := append(proc.Descendants(running.PID), running)
			g := f.startGuardian(c, startOptions{}, testLog(t))
			awaitPID(t, g, func(pid int) bool { return pid == running.PID })

			end(g, running)
			awaitPID(t, g, func(pid int) bool { return pid != running.PID })
			for _, p := range old {
				if proc.IsAlive(p.PID, p.StartTime) {
					t.Errorf("process %d of the old copy runs beside the new one", p.PID)
				}
			}
		})
	}
}

func TestAdoptedDaemonStopsWhenNodeIsKilled(t *testing.T) {
	for name, withGuardian := range map[string]bool{"node": false, "node and guardian": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := newFixture(t)
			c := f.leasedSpec()
			c.Daemons = []Daemon{f.smartDaemon()}
			f.runOutside(c.Daemons[0].Command)
			n := f.startNode(c, true, 100*time.Millisecond)
			await(t, "the adoption", longTimeout, func() bool {
				paths, _ := listStateFiles(c.StateDir)
				_, err := os.Stat(proc.AdoptedPath(strings.Join(paths, "")))
				return err == nil
			})

			if withGuardian {
				n.guardian.Signal(unix.SIGSTOP)
			}
			n.signal(unix.SIGKILL)
			if withGuardian {
				n.guardian.Signal(unix.SIGKILL)
				if _, err := Sweep(t.Context(), c.StateDir, 0, "", testLog(t)); err != nil {
					t.Fatal(err)
				}
			}
			f.awaitNone(longTimeout)
		})
	}
}

// The process has the daemon's command line, but it is younger than the pidfile.
func TestReusedPIDIsNeverAdopted(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	c := f.spec()
	c.Daemons = []Daemon{f.smartDaemon()}
	other := f.runOutside(c.Daemons[0].Command)
	if err := os.Chtimes(f.path("pid"), time.Time{}, time.Now().Add(-time.Hour)); err != nil {
		t.Fatal(err)
	}

	g := f.startGuardian(c, startOptions{}, testLog(t))
	awaitPID(t, g, func(int) bool { return true })
	if _, pid := stateOf(g, "smart"); pid == other.PID {
		t.Error("the unrelated process was adopted")
	}

	g.Stop(0)
	awaitClosed(t, "down", g.Down(), longTimeout)
	if !proc.IsAlive(other.PID, other.StartTime) {
		t.Error("the unrelated process was killed")
	}
}

func TestUnconfirmedCopyIsNeitherKilledNorDuplicated(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	c := f.spec()
	c.Daemons = []Daemon{f.smartDaemon()}
	other := f.runOutside(f.daemonizeCommand("exec sleep 998"))
	f.awaitRunning("sleep 998", 1)

	g := f.startGuardian(c, startOptions{}, testLog(t))
	await(t, "two refused starts", longTimeout, func() bool { return g.Status()[0].UnplannedExits >= 2 })
	if s := g.Status()[0]; s.LastExit != "may already be running" || f.countContaining(f.path("program")) != 0 || !alivePid(other.PID) {
		t.Fatalf("Status = %+v and the other process is alive: %t; want no start and no kill", s, alivePid(other.PID))
	}
	other.Signal(unix.SIGKILL)
	awaitPID(t, g, func(pid int) bool { return pid != other.PID })
}

// watchStrays runs a StrayWatcher for d until the returned function is called, which returns the log.
func watchStrays(t *testing.T, d Daemon, role func(string) LegionRole) (stop func() string) {
	var log strings.Builder
	d.Legion = "blue"
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error)
	go func() { done <- StrayWatcher{[]Daemon{d}, role, bufferLog(&log)}.Run(ctx, func() {}) }()
	return func() string {
		cancel()
		<-done
		return log.String()
	}
}

func TestStrayIsLoggedAndThenStoppedWhenAnotherNodeIsLord(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	d := f.smartDaemon()
	stray := f.runOutside(d.Command)

	// Each poll reads the role before and after the pidfile. During the second poll, this node becomes lord.
	roles := []LegionRole{LordIsUnknown, LordIsUnknown, LordIsRemote, LordIsLocal, LordIsRemote}
	stop := watchStrays(t, d, func(string) LegionRole {
		if len(roles) == 0 {
			return LordIsRemote
		}
		if !alivePid(stray.PID) {
			t.Error("the copy was stopped although no other node was lord")
		}

		role := roles[0]
		roles = roles[1:]
		return role
	})

	f.awaitNone(longTimeout)
	if log := stop(); !strings.Contains(log, "has no lord") || !strings.Contains(log, "not lord; stopping it") {
		t.Errorf("log lacks a warning:\n%s", log)
	}
}

// Two nodes on one machine may share a pidfile.
func TestStrayWatcherIgnoresDaemonOfAnotherGuardian(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	c := f.spec()
	c.Daemons = []Daemon{f.smartDaemon()}
	g := f.startGuardian(c, startOptions{}, testLog(t))
	awaitPID(t, g, func(int) bool { return true })
	var reads atomic.Int32 // of the role, two in each poll
	stop := watchStrays(t, c.Daemons[0], func(string) LegionRole { reads.Add(1); return LordIsRemote })
	await(t, "a complete poll", longTimeout, func() bool { return reads.Load() > 2 })
	if log, s := stop(), g.Status()[0]; log != "" || s.Restarts != 0 || s.State != Running {
		t.Errorf("Status = %+v and log = %q, want the daemon undisturbed", s, log)
	}
}
