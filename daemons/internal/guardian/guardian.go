// Package guardian implements the guardian: the watchdog process that runs a node's programs, and stops them when the
// node dies. If they run under a lease, it also kills them before the lease expires, even if the node is paused. A
// guardian with a lease serves one epoch, which is the period of one grant of that lease. Its programs are daemons,
// one-off jobs, and the hooks that run before and after them. Package daemons starts the guardian and describes the
// guarantees.
//
// The guardian is the node's own binary, executed again. The package's init function takes over any process whose
// argv[0] names one of three roles: the guardian, the exec helper that becomes a program, or the init process of the
// daemons' PID namespace.
//
// The guardian is a poll loop on the main thread; phases.go describes what it does. Other goroutines set floating IPs,
// make the calls that a program can block (see fdtable.go), and kill the programs at the deadline even if the loop is
// blocked (see enforcer). The guardian communicates with the node over a Unix socket, using package protocol, and
// treats EOF on that socket as the death of the node.
package guardian

import (
	"fmt"
	"os"
	"os/signal"
	"runtime"
	"runtime/debug"
	"strconv"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/daemons/deadline"
	"github.com/cohortd/cohort/daemons/internal/proc"
	"github.com/cohortd/cohort/daemons/internal/protocol"
	"github.com/cohortd/cohort/internal/sys/clock"
	"github.com/cohortd/cohort/internal/sys/headroom"
)

// init runs the guardian, the exec helper or the namespace init instead of main if argv[0] names one of them. This is
// automatic because a host application or test that forgot an explicit call would re-execute itself endlessly.
func init() {
	if len(os.Args) > 0 && (os.Args[0] == ProcessName || os.Args[0] == ExecHelperName || os.Args[0] == initProcessName) {
		os.Exit(run())
	}
}

// run is the main function of all three roles. It returns the exit code.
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
		fmt.Fprintln(os.Stderr, ProcessName+" is an internal process and can only be started by a node")
		return 2
	}

	closeInheritedFDs()
	g, err := newGuardianProcess(controlFD)
	if err != nil {
		fmt.Fprintln(os.Stderr, ProcessName+":", err)
		return 1
	}

	defer reportPanic()
	g.harden()
	for g.phase != phaseExit {
		g.runOnce()
	}
	return 0
}

// reportPanic repeats a panic of the event loop on another thread, because the main thread may have released standard error.
func reportPanic() {
	if value := recover(); value != nil {
		stack := debug.Stack()
		offMainThread(func() { panic(fmt.Sprintf("%v\n%s", value, stack)) })
		select {} // the process must not exit before the panic is printed
	}
}

// closeInheritedFDs closes descriptors that the node inherited from its parent, which would otherwise stay open until
// the last daemon exits. They are the ones without FD_CLOEXEC, which Go sets on everything that it opens.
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

// lifecyclePhase is a stage in the life of the guardian. The phase only ever increases.
type lifecyclePhase uint8

const (
	phaseNew         lifecyclePhase = iota // waiting for the assignment
	phaseLordHooks                         // running the lord hooks in order
	phaseRunning                           // running daemons and jobs
	phaseStopping                          // stop signals sent; waiting for the last child
	phaseUnlordHooks                       // running the unlord hooks
	phaseFinalKill                         // killing what the unlord hooks left behind
	phaseDown                              // no children left; reporting that to the node
	phaseExit
)

// guardianProcess is the state of the guardian's event loop. A single goroutine, locked to one thread, does all the
// work, so no locks are needed and events are handled in the order of the calls in runOnce.
type guardianProcess struct {
	clock      clock.Clock
	self       int
	control    int    // socket to the node
	timerFD    int    // a timerfd on CLOCK_BOOTTIME
	wakeFD     int    // an eventfd, written by wake
	passFD     [2]int // a socket pair that carries descriptors from the main thread to the others
	ownFDTable bool   // the main thread has its own descriptor table
	devNull    int
	gotSIGTERM atomic.Bool // set on SIGTERM or SIGINT
	in         protocol.FrameParser
	out        sendQueue
	eof        bool // the node is dead
	assignment protocol.Assignment
	env        []string
	cgroup     proc.Cgroup
	namespace  pidNamespace
	deadline   deadline.Deadline
	killTimer  killTimer
	enforcer   enforcer
	vips       floatingIPs
	survivors  survivors

	phase          lifecyclePhase
	reason         deadline.Reason
	started        bool // a hook or daemon may have started, so the unlord hooks must run
	onlyUnlordLeft bool // every process except the unlord hooks is reaped, so the cleanup time applies
	noTicket       bool // withhold the release ticket: the node may hold a newer renewal
	stopOnExit     bool // the exit of a daemon is expected, and begins a graceful shutdown
	killAt         time.Duration
	childless      bool
	adopted        bool // a daemon that was already running has been adopted
	result         protocol.GuardianResult

	daemons      []*daemonRunner
	hooks        hookSequence
	jobs         []*runningJob
	program      foregroundProgram
	leftovers    gracefulStop // of the processes that remain after all programs have stopped
	owners       owners
	lastScan     processScan
	pendingExecs []*childProcess
	lastFork     time.Duration // on CLOCK_BOOTTIME
	pipes        []*outputPipe
	fds          []unix.PollFd
	buf          [16 << 10]byte // for the control socket

	oomScoreAdj int // this and nice are the values from before harden
	nice        int
}

func newGuardianProcess(control int) (*guardianProcess, error) {
	g := &guardianProcess{clock: clock.System{}, self: os.Getpid(), control: control, childless: true}
	var err error
	g.timerFD, err = unix.TimerfdCreate(unix.CLOCK_BOOTTIME, unix.TFD_CLOEXEC|unix.TFD_NONBLOCK)
	if err != nil {
		return nil, os.NewSyscallError("timerfd", err)
	}

	g.wakeFD, err = unix.Eventfd(0, unix.EFD_CLOEXEC|unix.EFD_NONBLOCK)
	if err != nil {
		return nil, os.NewSyscallError("eventfd", err)
	}

	g.devNull, err = unix.Open(os.DevNull, unix.O_RDWR|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, os.NewSyscallError("open "+os.DevNull, err)
	}

	if err := unix.SetNonblock(control, true); err != nil {
		return nil, os.NewSyscallError("set nonblocking", err)
	}
	if err := unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0); err != nil {
		return nil, os.NewSyscallError("become subreaper", err)
	}

	g.program.ignoreHUP = signal.Ignored(unix.SIGHUP)
	signals := make(chan os.Signal, 16)

	// Install handlers instead of ignoring these signals, because child programs would inherit SIG_IGN.
	signal.Notify(signals, unix.SIGCHLD, unix.SIGTERM, unix.SIGINT, unix.SIGHUP, unix.SIGUSR1, unix.SIGUSR2, unix.SIGQUIT)
	go g.forwardSignals(signals) // runs until the process exits
	return g, g.splitFDTable()
}

// forwardSignals wakes the poll loop through the eventfd whenever a signal arrives.
func (g *guardianProcess) forwardSignals(signals <-chan os.Signal) {
	for s := range signals {
		if s == unix.SIGTERM || s == unix.SIGINT {
			g.gotSIGTERM.Store(true)
		}
		g.wake()
	}
}

// wake makes the event loop run another iteration. It is safe for concurrent use.
func (g *guardianProcess) wake() {
	unix.Write(g.wakeFD, []byte{1, 0, 0, 0, 0, 0, 0, 0}) // if the counter is full, the loop wakes anyway
}

// harden protects the guardian from the OOM killer, CPU starvation, swapping and ptrace, as far as its privileges
// allow. The lease guarantee does not depend on any of this.
func (g *guardianProcess) harden() {
	setProcessName(ProcessName)
	g.oomScoreAdj = headroom.Score()
	headroom.RankGuardian()

	if raw, err := unix.Getpriority(unix.PRIO_PROCESS, 0); err == nil {
		g.nice = 20 - raw // the system call returns 20-nice, from 1 to 40
	}

	if tasks, err := os.ReadDir("/proc/self/task"); err == nil && g.nice > -10 {
		for _, task := range tasks {
			if tid, err := strconv.Atoi(task.Name()); err == nil {
				unix.Setpriority(unix.PRIO_PROCESS, tid, -10) // best effort; needs privileges
			}
		}
	}

	// MCL_ONFAULT locks only pages in use. Without it, the whole reserved heap would be populated.
	unix.Mlockall(unix.MCL_CURRENT | unix.MCL_FUTURE | unix.MCL_ONFAULT) // best effort; needs privileges
	unix.Prctl(unix.PR_SET_DUMPABLE, 0, 0, 0, 0)                         // must be last: it makes root the owner of /proc/self
}

// runOnce is one iteration of the event loop. It reads the clock before the control socket, so that renewals that
// arrived while the guardian was asleep or paused are applied before the deadline is checked.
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

// waitForEvent blocks until there is a control message, a signal, program output or a timer expiry.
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

	for _, process := range g.pendingExecs {
		fds = append(fds, unix.PollFd{Fd: int32(process.barrier), Events: unix.POLLIN})
	}

	for _, runner := range g.daemons {
		if runner.pidfd >= 0 {
			fds = append(fds, unix.PollFd{Fd: int32(runner.pidfd), Events: unix.POLLIN})
		}
	}

	g.fds = fds
	unix.Poll(fds, -1) // EINTR is just another wakeup
	var b [8]byte
	unix.Read(g.wakeFD, b[:])  // resets the counter
	unix.Read(g.timerFD, b[:]) // resets the counter
}

// armWakeTimer sets the timerfd to the next scheduled action or lease deadline.
func (g *guardianProcess) armWakeTimer(now clock.Reading) {
	next := g.nextWakeup(now)
	if g.phase > phaseNew && g.phase < phaseDown && !g.deadline.Forever {
		last := g.deadline.SoftExpired(now) || g.phase >= phaseStopping
		left := g.untilKill(now)
		if g.phase < phaseStopping {
			left = g.deadline.Remaining(now) - g.deadline.Timing.Soft
		}
		if left <= 0 {
			left = killRetryInterval
		}
		next = min(next, deadline.TimerInterval(left, last))
	}

	spec := unix.ItimerSpec{Value: unix.NsecToTimespec(int64(max(next, time.Millisecond)))}
	unix.TimerfdSettime(g.timerFD, 0, &spec, nil) // cannot fail with these values
}

// reap collects all exited children and dispatches their statuses. It is the guardian's only call of wait, so no status
// can be consumed elsewhere.
func (g *guardianProcess) reap() {
	for {
		var ws unix.WaitStatus
		pid, err := unix.Wait4(-1, &ws, unix.WNOHANG, nil)
		if err == unix.EINTR {
			continue
		}

		g.childless = err == unix.ECHILD
		if g.childless {
			g.owners = owners{}
		}
		if err != nil || pid == 0 {
			return
		}

		g.lastScan = processScan{}
		g.namespace.onChildExit(g, pid)
		g.hooks.onChildExit(pid, ws)
		g.program.onChildExit(g, pid, ws)
		for _, runner := range g.daemons {
			runner.onChildExit(g, pid, ws)
		}

		for _, job := range g.jobs {
			job.onChildExit(g, pid, ws)
		}
		for _, stop := range append(g.programStops(), &g.leftovers) {
			stop.onChildExit(pid, ws)
		}
	}
}
