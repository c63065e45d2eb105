//go:build integration

package daemons

import (
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/daemons/internal/fakevoter"
	"github.com/cohortd/cohort/daemons/internal/proc"
	"github.com/cohortd/cohort/internal/sys/clock"
	"github.com/cohortd/cohort/internal/testenv/volume"
)

// awaitTrigger returns once the file path exists.
func awaitTrigger(path string) {
	for unix.Access(path, unix.F_OK) != nil {
		time.Sleep(10 * time.Millisecond)
	}
}

// waitInSplice waits for trigger and writes a line. It then copies a quiet socket to standard output, as BusyBox cat does, and
// so holds the lock of that pipe until it is killed.
func waitInSplice(trigger string) {
	signal.Ignore(unix.SIGTERM)
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM, 0)
	if err != nil {
		panic(err)
	}

	awaitTrigger(trigger)
	fmt.Println("last words")
	for {
		unix.Sendfile(1, pair[0], nil, 1<<16)
	}
}

// execWithOpenFile opens path, waits for trigger, and executes another program. execve closes the file while it holds the lock
// for which readers of /proc/PID/stat wait.
func execWithOpenFile(path, trigger string) {
	if _, err := unix.Open(path, unix.O_WRONLY|unix.O_CREAT|unix.O_CLOEXEC, 0o600); err != nil {
		panic(err)
	}
	awaitTrigger(trigger)
	panic(syscall.Exec("/bin/true", []string{"true"}, nil))
}

// trigger releases the test's programs that call awaitTrigger.
func (f *fixture) trigger() { f.write("trigger") }

func (f *fixture) write(name string) {
	if err := os.WriteFile(f.path(name), nil, 0o600); err != nil {
		f.t.Fatal(err)
	}
}

// spliceCommand returns a daemon that runs waitInSplice in a process that does not die with its parent.
func (f *fixture) spliceCommand(redirection string) string {
	return fmt.Sprintf("%s splice %s %s & wait", os.Args[0], f.path("trigger"), redirection)
}

// isInSplice reports whether one of the test's programs waits in sendfile.
func (f *fixture) isInSplice() bool {
	for _, p := range f.liveProcesses() {
		threads, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/syscall", p.PID)) // the pattern is valid
		for _, path := range threads {
			if b, _ := os.ReadFile(path); strings.HasPrefix(string(b), strconv.Itoa(unix.SYS_SENDFILE)+" ") {
				return true
			}
		}
	}
	return false
}

// lockPipeWithData starts the daemon of spliceCommand while the guardian is paused, so that its line stays in the locked pipe.
func (f *fixture) lockPipeWithData(guardian proc.Process) {
	f.t.Helper()
	f.awaitRunning("splice", 2)
	pauseAndWait(f.t, guardian)
	f.trigger()
	await(f.t, "the daemon waits in splice", longTimeout, f.isInSplice)
	guardian.Signal(unix.SIGCONT)
}

func pauseAndWait(t *testing.T, p proc.Process) {
	t.Helper()
	p.Signal(unix.SIGSTOP)
	await(t, "the process is paused", longTimeout, func() bool {
		now, err := proc.Stat(p.PID)
		return err == nil && now.State == 'T'
	})
}

// killPrograms ends the programs that a fault has left, so that the guardian can exit.
func (f *fixture) killPrograms() {
	for _, p := range f.liveProcesses() {
		p.Signal(unix.SIGKILL)
	}
}

// stubbornCommand is like command, but the heartbeats come from a process that does not die with its parent, and they continue
// after SIGTERM.
func (f heartbeatFile) stubbornCommand() string {
	return "(trap '' TERM; while :; do " + f.command() + "; done) & wait"
}

// awaitEndWithinLease waits until the heartbeats have ceased. The lease was last renewed before since.
func (f heartbeatFile) awaitEndWithinLease(t *testing.T, since time.Duration) {
	t.Helper()
	const silence = time.Second
	end := since + testTiming.Lease
	await(t, "the heartbeats cease", longTimeout, func() bool { return f.last(t) >= end || bootTime()-f.last(t) > silence })
	if f.last(t) >= end {
		t.Fatal("a program is still running after the end of the lease")
	}
}

func bootTime() time.Duration { return clock.System{}.Now().Boot }

func killNode(n *nodeProcess)  { n.signal(unix.SIGKILL) }
func pauseNode(n *nodeProcess) { n.signal(unix.SIGSTOP) }

// killNodeAndGuardian leaves the programs to the parent-death signal.
func killNodeAndGuardian(n *nodeProcess) {
	n.signal(unix.SIGSTOP)
	n.guardian.Signal(unix.SIGKILL)
	n.signal(unix.SIGKILL)
}

func pauseNodeAndGuardian(n *nodeProcess) {
	n.guardian.Signal(unix.SIGSTOP)
	n.signal(unix.SIGSTOP)
}

func TestLockedOutputPipeDoesNotDelayKill(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		fault      func(*nodeProcess)
		isolation  Isolation
		wantTicket bool
	}{
		"node killed":                        {killNode, IsolateOff, true},
		"node paused":                        {pauseNode, IsolateOff, false},
		"guardian killed":                    {func(n *nodeProcess) { n.guardian.Signal(unix.SIGKILL) }, IsolateOff, false},
		"node killed, isolated":              {killNode, IsolateOn, true},
		"node paused, isolated":              {pauseNode, IsolateOn, false},
		"node and guardian dead, isolated":   {killNodeAndGuardian, IsolateOn, false},
		"node and guardian paused, isolated": {pauseNodeAndGuardian, IsolateOn, false},
	} {
		for _, pipe := range []string{"empty", "with data"} {
			t.Run(name+"/"+pipe, func(t *testing.T) {
				if tt.isolation == IsolateOn {
					requirePIDNamespaces(t)
				}
				t.Parallel()
				f := newFixture(t)
				defer f.killPrograms()
				beats := newHeartbeatFile(t)
				voter := fakevoter.NewVoter(t, func(int64) string { return "A" })
				c := withIsolation(f.leasedSpec(beats.stubbornCommand(), f.spliceCommand("")), tt.isolation)
				c.Ticket = []byte("sealed")
				c.Voters = []string{voter.Addr}
				n := f.startNode(c, true, 50*time.Millisecond)
				await(t, "heartbeats", longTimeout, func() bool { return beats.last(t) > 0 })

				f.lockPipeWithData(n.guardian)
				if pipe == "empty" {
					f.releasePipeLockBriefly()
				}
				time.Sleep(200 * time.Millisecond) // the guardian reads the pipe

				tt.fault(n)
				beats.awaitEndWithinLease(t, bootTime())
				f.awaitNone(longTimeout)
				if tt.wantTicket {
					await(t, "the release ticket", longTimeout, func() bool { return voter.Requests.Load() > 0 })
				}
			})
		}
	}
}

// releasePipeLockBriefly interrupts the call of waitInSplice, so that the guardian can empty the pipe.
func (f *fixture) releasePipeLockBriefly() {
	f.t.Helper()
	for _, p := range f.liveProcesses() {
		if strings.HasPrefix(commandOf(p.PID), os.Args[0]+" splice") {
			pauseAndWait(f.t, p)
			time.Sleep(200 * time.Millisecond)
			p.Signal(unix.SIGCONT)
		}
	}
	await(f.t, "the daemon waits in splice again", longTimeout, f.isInSplice)
}

func TestLockedOutputPipeLosesNoLine(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	defer f.killPrograms()
	other := "until [ -e " + f.path("speak") + " ]; do sleep 0.05; done; echo other; trap 'seq 500; printf farewell; exit' TERM; sleep 1000 & wait"
	var log strings.Builder
	g := f.startGuardian(f.spec(f.spliceCommand(""), other), startOptions{}, bufferLog(&log))
	f.lockPipeWithData(proc.Process{PID: g.tree.PID, StartTime: g.tree.StartTime})

	f.write("speak")
	await(t, "the line of the other daemon", longTimeout, func() bool { return len(g.Lines("d1", 10)) == 1 })
	await(t, "the other daemon's trap", longTimeout, func() bool { return f.countExact("sleep 1000") == 1 })

	g.Stop(0)
	awaitClosed(t, "down", g.Down(), longTimeout)
	for _, line := range []string{`line="last words"`, "line=500", "line=farewell"} {
		if !strings.Contains(log.String(), line) {
			t.Errorf("the log lacks %s", line)
		}
	}
}

// The guardian polls the pidfile of a daemon that is starting, so its event loop waits with the pidfile.
func TestBlockedPidfileDoesNotDelayKill(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		fault   func(*nodeProcess)
		command func(heartbeatFile) string
	}{
		"node killed":            {killNode, heartbeatFile.stubbornCommand},
		"node paused":            {pauseNode, heartbeatFile.stubbornCommand},
		"node and guardian dead": {killNodeAndGuardian, heartbeatFile.command},
	} {
		for _, kind := range []volume.Kind{volume.Killable, volume.Unkillable, "FIFO"} {
			t.Run(name+"/"+string(kind), func(t *testing.T) {
				t.Parallel()
				f := newFixture(t)
				defer f.killPrograms()
				beats := newHeartbeatFile(t)
				c := f.leasedSpec(tt.command(beats), "sleep 1000")
				daemon := &c.Daemons[1]
				daemon.Freq = 1000

				var block func()
				if kind == "FIFO" { // opening it waits for the lock of the pipe
					daemon.Pidfile = f.path("pid")
					daemon.Command = "mkfifo " + daemon.Pidfile + "; " + f.spliceCommand("1<>"+daemon.Pidfile)
					block = func() {
						f.trigger()
						await(t, "the daemon waits in splice", longTimeout, f.isInSplice)
						time.Sleep(200 * time.Millisecond) // the guardian opens the FIFO
					}
				} else {
					v := volume.Mount(t, kind)
					defer v.Resume()
					daemon.Pidfile = filepath.Join(v.Dir, "pid")
					block = v.Hang
				}

				n := f.startNode(c, true, 50*time.Millisecond)
				await(t, "both daemons", longTimeout, func() bool {
					return beats.last(t) > 0 && f.countExact("sleep 1000")+f.countContaining("splice") > 0
				})

				block()
				tt.fault(n)
				beats.awaitEndWithinLease(t, bootTime())
			})
		}
	}
}

// The test is not parallel, and keeps the process stuck only around the kill time, because it blocks every scan of /proc.
func TestProcessStuckInExecDoesNotDelayKill(t *testing.T) {
	for _, paused := range []string{"node", "guardian"} {
		t.Run(paused+" paused", func(t *testing.T) {
			f := newFixture(t)
			v := volume.Mount(t, volume.Unkillable)
			defer v.Resume()
			beats := newHeartbeatFile(t)
			stuck := fmt.Sprintf("trap '' TERM; %s exec-with-file %s/file %s & wait", os.Args[0], v.Dir, f.path("trigger"))
			n := f.startNode(withIsolation(f.leasedSpec(stuck, beats.stubbornCommand()), IsolateOff), true, 50*time.Millisecond)
			await(t, "heartbeats and the open file", longTimeout, func() bool {
				return beats.last(t) > 0 && unix.Access(v.Backing+"/file", unix.F_OK) == nil
			})

			if paused == "node" {
				pauseNode(n)
			} else {
				n.guardian.Signal(unix.SIGSTOP)
				n.send("partition")
			}
			since := bootTime()
			v.Hang()
			time.Sleep(since + testTiming.Lease - testTiming.Soft - 500*time.Millisecond - bootTime())
			f.trigger()
			beats.awaitEndWithinLease(t, since)
		})
	}
}

// The guardian inherits the standard error of its parent, and its exit closes that file.
func TestStandardErrorOnHungVolumeDoesNotDelayParentDeathSignal(t *testing.T) {
	t.Parallel()
	for _, kind := range []string{"daemon", "foreground program"} {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			f := newFixture(t)
			v := volume.Mount(t, volume.Unkillable)
			defer v.Resume()
			beats := newHeartbeatFile(t)
			c := f.leasedSpec(beats.command())
			if kind != "daemon" {
				c.Daemons = nil
				c.Program = Program{Path: os.Args[0], Args: strings.Fields(beats.command())}
			}

			n := f.startNodeWith(nodeConfig{Spec: c, NoCgroup: true, Renew: 50 * time.Millisecond, Stderr: v.Dir + "/log"})
			await(t, "heartbeats", longTimeout, func() bool { return beats.last(t) > 0 })

			v.Hang()
			pauseNodeAndGuardian(n)
			beats.awaitEndWithinLease(t, bootTime())
		})
	}
}
