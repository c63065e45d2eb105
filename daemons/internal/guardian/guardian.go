// Package guardian implements the guardian process.
package guardian

import (
	"fmt"
	"os"
	"os/signal"
	"runtime"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/daemons/deadline"
	"github.com/cohortd/cohort/daemons/internal/proc"
	"github.com/cohortd/cohort/daemons/internal/protocol"
	"github.com/cohortd/cohort/internal/clock"
)

// A process that was started to be a guardian, the init of its daemons, or to become a program under it, never comes as far as
// main. A program, or a test, that had to ask for that and forgot would start itself again and again.
func init() {
	if len(os.Args) > 0 && (os.Args[0] == ProcessName || os.Args[0] == ExecHelperName || os.Args[0] == initProcessName) {
		os.Exit(run())
	}
}

// run is all that a guardian does. Its result is the exit code.
func run() int {
	runtime.LockOSThread()
	switch os.Args[0] {
	case ExecHelperName:
		return execHelperMain(os.Args)
	case initProcessName:
		return initMain(os.Args)
	}
	syscall.CloseOnExec(controlFD)
	if domain, err := unix.GetsockoptInt(controlFD, unix.SOL_SOCKET, unix.SO_DOMAIN); err != nil || domain != unix.AF_UNIX {
		fmt.Fprintln(os.Stderr, ProcessName+" is started by a node and by nobody else")
		return 2
	}
	closeInheritedFDs()
	g, err := newGuardianProcess(controlFD)
	if err != nil {
		fmt.Fprintln(os.Stderr, ProcessName+":", err)
		return 1
	}
	g.harden()
	for g.phase != phaseExit {
		g.runOnce()
	}
	return 0
}

// closeInheritedFDs closes what the node has got from whoever started it: it would be open until the last daemon is gone.
// Everything that Go itself opens is closed on exec.
func closeInheritedFDs() {
	entries, err := os.ReadDir("/proc/self/fd")
	if err != nil {
		return
	}
	for _, e := range entries {
		fd, err := strconv.Atoi(e.Name())
		if err != nil || fd <= controlFD {
			continue
		}
		if flags, err := unix.FcntlInt(uintptr(fd), unix.F_GETFD, 0); err == nil && flags&unix.FD_CLOEXEC == 0 {
			unix.Close(fd)
		}
	}
}

// lifecyclePhase is how far a guardian has come. It only ever goes forward.
type lifecyclePhase uint8

const (
	phaseNew         lifecyclePhase = iota // not told yet what to run
	phaseLordHooks                         // lord hooks, one after the other
	phaseRunning                           // daemons
	phaseStopping                          // for good: signals sent, waiting for the last child
	phaseUnlordHooks                       // unlord hooks
	phaseFinalKill                         // ends what those left behind
	phaseDown                              // nothing is left; telling so
	phaseExit
)

// guardianProcess is the guardian. One goroutine on one thread does everything, so nothing here needs a lock and the order of things
// on waking is the order of lines in turn.
type guardianProcess struct {
	clock      clock.Clock
	self       int
	control    int // the channel to the node
	timerFD    int // a timerfd on CLOCK_BOOTTIME
	wakeFD     int // an eventfd, written when a signal came
	devNull    int
	gotSIGTERM atomic.Bool // SIGTERM came
	in         protocol.FrameParser
	out        sendQueue
	eof        bool // the node is dead
	assignment protocol.Assignment
	env        []string
	cgroup     proc.Cgroup
	namespace  pidNamespace
	deadline   deadline.Deadline
	killTimer  killTimer

	phase           lifecyclePhase
	reason          deadline.Reason
	started         bool // something may have been started, so there is something to undo
	noTicket        bool // the deadline passed while the node was there, and may have a newer one
	killAt          time.Duration
	orphansSignaled bool // what daemons left behind has got its TERM
	childless       bool
	result          protocol.End

	daemons      []*daemonRunner
	hooks        hookSequence
	jobs         []*runningJob
	pendingExecs []*childProcess
	pipes        []*outputPipe
	fds          []unix.PollFd
	buf          [16 << 10]byte // of whatever is being read

	oomScoreAdj int64
	oomChanged  bool
	nice        int
}

func newGuardianProcess(control int) (*guardianProcess, error) {
	g := &guardianProcess{clock: clock.System{}, self: os.Getpid(), control: control, childless: true}
	var err error
	if g.timerFD, err = unix.TimerfdCreate(unix.CLOCK_BOOTTIME, unix.TFD_CLOEXEC|unix.TFD_NONBLOCK); err != nil {
		return nil, os.NewSyscallError("timerfd", err)
	}
	if g.wakeFD, err = unix.Eventfd(0, unix.EFD_CLOEXEC|unix.EFD_NONBLOCK); err != nil {
		return nil, os.NewSyscallError("eventfd", err)
	}
	if g.devNull, err = unix.Open(os.DevNull, unix.O_RDWR|unix.O_CLOEXEC, 0); err != nil {
		return nil, os.NewSyscallError("open "+os.DevNull, err)
	}
	if err := unix.SetNonblock(control, true); err != nil {
		return nil, os.NewSyscallError("set nonblocking", err)
	}
	if err := unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0); err != nil {
		return nil, os.NewSyscallError("become subreaper", err)
	}
	signals := make(chan os.Signal, 16)
	// Handlers, not SIG_IGN: programs would inherit the latter.
	signal.Notify(signals, unix.SIGCHLD, unix.SIGTERM, unix.SIGINT, unix.SIGHUP, unix.SIGUSR1, unix.SIGUSR2, unix.SIGQUIT)
	go g.forwardSignals(signals) // ends with the process
	return g, nil
}

// forwardSignals turns signals into something that poll waits for.
func (g *guardianProcess) forwardSignals(signals <-chan os.Signal) {
	one := []byte{1, 0, 0, 0, 0, 0, 0, 0}
	for s := range signals {
		if s == unix.SIGTERM || s == unix.SIGINT {
			g.gotSIGTERM.Store(true)
		}
		unix.Write(g.wakeFD, one) //nolint:errcheck // full means that it will wake anyway
	}
}

// harden makes the guardian hard to stop, as far as it is allowed to. None of it is needed for the promise.
func (g *guardianProcess) harden() {
	setProcessName(ProcessName)
	if b, err := os.ReadFile("/proc/self/oom_score_adj"); err == nil {
		g.oomScoreAdj, _ = strconv.ParseInt(strings.TrimSpace(string(b)), 10, 32)
		g.oomChanged = g.oomScoreAdj > -900 && os.WriteFile("/proc/self/oom_score_adj", []byte("-900"), 0) == nil
	}
	if raw, err := unix.Getpriority(unix.PRIO_PROCESS, 0); err == nil {
		g.nice = 20 - raw // the system call answers 1 to 40
	}
	if tasks, err := os.ReadDir("/proc/self/task"); err == nil && g.nice > -10 {
		for _, task := range tasks {
			if tid, err := strconv.Atoi(task.Name()); err == nil {
				unix.Setpriority(unix.PRIO_PROCESS, tid, -10) //nolint:errcheck // only when allowed
			}
		}
	}
	// ONFAULT locks what is in use; without it the whole reserved heap would be filled.
	unix.Mlockall(unix.MCL_CURRENT | unix.MCL_FUTURE | unix.MCL_ONFAULT) //nolint:errcheck // only when allowed
	unix.Prctl(unix.PR_SET_DUMPABLE, 0, 0, 0, 0)                         //nolint:errcheck // last: /proc/self is root's from here on
}

// runOnce waits for something to happen and deals with it. The clock is asked before the channel is drained: what came while
// this process slept, or stood still, counts.
func (g *guardianProcess) runOnce() {
	g.waitForEvent()
	now := g.clock.Now()
	g.readControl()
	g.reap()
	g.readBarriers()
	g.step(now)
	g.readOutput()
	g.flush()
}

// waitForEvent waits for the channel, a signal, output, or the timer.
func (g *guardianProcess) waitForEvent() {
	g.armWakeTimer(g.clock.Now())
	fds := append(g.fds[:0], unix.PollFd{Fd: int32(g.timerFD), Events: unix.POLLIN}, unix.PollFd{Fd: int32(g.wakeFD), Events: unix.POLLIN})
	if !g.eof {
		p := unix.PollFd{Fd: int32(g.control), Events: unix.POLLIN}
		if g.out.pending() {
			p.Events |= unix.POLLOUT
		}
		fds = append(fds, p)
	}
	for _, l := range g.pendingExecs {
		fds = append(fds, unix.PollFd{Fd: int32(l.barrier), Events: unix.POLLIN})
	}
	for _, k := range g.daemons {
		if k.pidfd >= 0 {
			fds = append(fds, unix.PollFd{Fd: int32(k.pidfd), Events: unix.POLLIN})
		}
	}
	for _, t := range g.pipes {
		fds = append(fds, unix.PollFd{Fd: int32(t.fd), Events: unix.POLLIN})
	}
	g.fds = fds
	unix.Poll(fds, -1) //nolint:errcheck // EINTR: something happened
	var b [8]byte
	unix.Read(g.wakeFD, b[:])  //nolint:errcheck // empties it
	unix.Read(g.timerFD, b[:]) //nolint:errcheck // empties it
}

// armWakeTimer sets the timer to the next thing that is due.
func (g *guardianProcess) armWakeTimer(now clock.Reading) {
	next := g.nextWakeup(now)
	if g.phase > phaseNew && g.phase < phaseDown && !g.deadline.Forever {
		last := g.deadline.Over(now) || g.phase >= phaseStopping
		left := g.deadline.ToKill(now)
		if g.phase < phaseStopping {
			left = g.deadline.Left(now) - g.deadline.Timing.Soft
		}
		if left <= 0 {
			left = killRetryInterval
		}
		next = min(next, deadline.Nap(left, last))
	}
	spec := unix.ItimerSpec{Value: unix.NsecToTimespec(int64(max(next, time.Millisecond)))}
	unix.TimerfdSettime(g.timerFD, 0, &spec, nil) //nolint:errcheck // cannot fail with these values
}

// reap takes in all that has ended. There is one place that waits, so nobody takes another's child away.
func (g *guardianProcess) reap() {
	for {
		var ws unix.WaitStatus
		pid, err := unix.Wait4(-1, &ws, unix.WNOHANG, nil)
		if err == unix.EINTR {
			continue
		}
		g.childless = err == unix.ECHILD
		if err != nil || pid == 0 {
			return
		}
		g.namespace.onChildExit(g, pid)
		g.hooks.onChildExit(pid, ws)
		for _, k := range g.daemons {
			k.onChildExit(g, pid, ws)
		}
		for _, e := range g.jobs {
			e.onChildExit(g, pid, ws)
		}
	}
}
