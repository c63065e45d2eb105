package guardian

import (
	"errors"
	"os"
	"os/signal"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/daemons/internal/proc"
	"github.com/cohortd/cohort/daemons/internal/protocol"
	"github.com/cohortd/cohort/internal/sys/capability"
)

const (
	initProcessName = "cohort-init"
	initTag         = "/init"
)

// pidNamespace is the PID namespace that a guardian's daemons share. Its init process only waits, and dies with the
// guardian. When init dies, the kernel kills every process in the namespace and reports init's exit only after all of
// them are gone. The guardian stays outside, so it keeps the PID that the node and Sweep know.
type pidNamespace struct {
	mode       protocol.Isolation
	initPID    int  // 0 if there is no init process
	ready      bool // init has set its parent-death signal
	killed     bool // the guardian killed init deliberately
	initErr    error
	initSocket int // init writes one byte when ready, and reads EOF if the guardian dies first
	outerFD    int // this and innerFD refer to the guardian's and the daemons' namespace
	innerFD    int
	inside     bool // children of this thread are created in the daemons' namespace
}

// errInitFailed means that the namespace's init process exited before it was ready.
var errInitFailed = errors.New("init process of the PID namespace failed to start")

// ensureNamespace creates the PID namespace on first use and reports whether daemons may be started: either init is set
// to die with the guardian, or no namespace is used. In auto mode a failure turns isolation off.
func (g *guardianProcess) ensureNamespace() (ready bool, err error) {
	p := &g.namespace
	if p.mode == protocol.IsolateOff {
		return true, nil
	}

	if p.initPID != 0 {
		var b [1]byte
		if n, _, err := unix.Recvfrom(p.initSocket, b[:], unix.MSG_DONTWAIT); err == nil && n == 1 {
			p.ready = true
		}
		return p.ready, nil
	}

	err = p.initErr
	p.initErr = nil
	if err == nil {
		err = g.createNamespace()
	}
	if err == nil || p.mode == protocol.IsolateOn {
		return false, err
	}

	p.mode = protocol.IsolateOff
	g.sendLog("", "PID namespace unavailable; tracking daemons by process tree: "+err.Error(), false)
	return true, nil
}

// setForChildren selects whether future children are created inside the namespace. The setting is per thread, and only
// this thread forks.
func (n *pidNamespace) setForChildren(inside bool) error {
	if n.inside == inside {
		return nil
	}
	fd := n.outerFD
	if inside {
		fd = n.innerFD
	}
	if err := unix.Setns(fd, unix.CLONE_NEWPID); err != nil {
		return os.NewSyscallError("setns", err)
	}
	n.inside = inside
	return nil
}

// createNamespace creates the PID namespace and starts its init process.
func (g *guardianProcess) createNamespace() error {
	n := &g.namespace
	if err := n.setForChildren(false); err != nil { // unshare requires the guardian's own namespace
		return err
	}

	if n.outerFD == 0 {
		fd, err := unix.Open("/proc/thread-self/ns/pid", unix.O_RDONLY|unix.O_CLOEXEC, 0)
		if err != nil {
			return os.NewSyscallError("open namespace", err)
		}
		n.outerFD = fd
	}

	if err := unix.Setns(n.outerFD, unix.CLONE_NEWPID); err != nil { // no-op that proves setns is allowed; unshare could not be undone otherwise
		return os.NewSyscallError("setns", err)
	}
	if err := unix.Unshare(unix.CLONE_NEWPID); err != nil {
		return os.NewSyscallError("unshare", err)
	}

	n.inside = true
	if err := g.forkInit(); err != nil {
		return err
	}

	fd, err := unix.Open("/proc/thread-self/ns/pid_for_children", unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		n.kill() // reap collects it later
		n.close()
		return os.NewSyscallError("open namespace", err)
	}

	n.innerFD = fd
	g.cgroup.Add(n.initPID) // a failure is reported when the first daemon is added
	return nil
}

// forkInit starts the init process as the first child in the new namespace. init stays in the guardian's session, which
// lets the node identify it after the guardian has died.
func (g *guardianProcess) forkInit() error {
	life, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return os.NewSyscallError("socketpair", err)
	}
	defer unix.Close(life[1])

	null := uintptr(g.devNull)
	pid, err := syscall.ForkExec("/proc/self/exe", []string{initProcessName}, &syscall.ProcAttr{
		Env:   []string{"GOGC=off", "GOMAXPROCS=1", proc.EnvTag + "=" + g.assignment.Token + initTag},
		Files: []uintptr{null, null, null, uintptr(life[1])},
	})
	if err != nil {
		unix.Close(life[0])
		return os.NewSyscallError("fork", err)
	}

	g.namespace.initPID = pid
	g.namespace.initSocket = life[0]
	g.namespace.ready = false
	g.namespace.killed = false
	g.childless = false
	return nil
}

// kill sends SIGKILL to init, which kills every process in the namespace.
func (n *pidNamespace) kill() {
	if n.initPID != 0 {
		n.killed = true
		unix.Kill(n.initPID, unix.SIGKILL) // an unreaped child always exists
	}
}

// onChildExit releases the namespace if pid is its init process. All processes inside have been reaped by then. The
// next daemon start creates a new namespace.
func (n *pidNamespace) onChildExit(g *guardianProcess, pid int) {
	if n.initPID == 0 || n.initPID != pid {
		return
	}
	switch {
	case n.killed, g.phase >= phaseStopping:
	case !n.ready:
		n.initErr = errInitFailed
	default:
		g.sendLog("", "init process of the PID namespace was killed, which killed all daemons in it", true)
	}
	n.close()
	n.setForChildren(false) // the next fork tries again
}

func (n *pidNamespace) close() {
	unix.Close(n.initSocket)
	if n.innerFD > 0 {
		unix.Close(n.innerFD)
	}
	n.initPID = 0
	n.initSocket = 0
	n.innerFD = 0
}

// initMain is the main function of PID 1 in the daemons' namespace. It returns only if the guardian died before the
// parent-death signal was set. With an argument, it only tests whether a PID namespace can be created, and returns the
// errno; or it serves [ProbeVisibility].
func initMain(args []string) int {
	runtime.LockOSThread()
	if len(args) > 1 && args[1] == hideArgument {
		return hiddenMain()
	}
	if len(args) > 1 {
		var errno syscall.Errno
		errors.As(unix.Unshare(unix.CLONE_NEWPID), &errno)
		return int(errno)
	}

	setProcessName(initProcessName)
	unix.Prctl(unix.PR_SET_PDEATHSIG, uintptr(unix.SIGKILL), 0, 0, 0) // cannot fail with these values

	// Processes in the namespace cannot kill PID 1, except through signals for which it has a handler, as the Go
	// runtime does. Ignoring all signals prevents that. Ignoring SIGCHLD also makes the kernel reap the orphans that
	// init inherits.
	signal.Ignore()
	offsetPIDs()
	unix.Write(controlFD, []byte{0})     // signals readiness
	readFull(controlFD, make([]byte, 1)) // blocks until EOF; the guardian never writes
	return 0
}

// mountProc gives the calling thread a mount namespace in which /proc describes its own PID namespace. The exec helper
// calls it on the thread that executes the daemon, so the guardian, which finds processes by host PID, is unaffected.
//
// All mounts become slaves first: they receive the host's later mounts, but send none back. If that fails, /proc must
// not be mounted, because it would propagate to the host and hide every process there.
func mountProc() error {
	if err := unix.Unshare(unix.CLONE_NEWNS); err != nil {
		return os.NewSyscallError("unshare", err)
	}
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_SLAVE, ""); err != nil {
		return os.NewSyscallError("change mount propagation", err)
	}
	return os.NewSyscallError("mount", unix.Mount("proc", "/proc", "proc", unix.MS_NOSUID|unix.MS_NODEV|unix.MS_NOEXEC, ""))
}

// offsetPIDs makes the namespace allocate PIDs from the middle of the range. A daemon that writes its own pidfile
// records its PID inside the namespace. On the host, low PIDs belong to system processes or, in a container, to the
// node and the guardian. A script that signals the PID from such a file should preferably find no process.
func offsetPIDs() {
	b, _ := os.ReadFile("/proc/sys/kernel/pid_max") // on error, keep the default numbering
	if pidMax, err := strconv.Atoi(strings.TrimSpace(string(b))); err == nil {
		os.WriteFile("/proc/sys/kernel/ns_last_pid", []byte(strconv.Itoa(pidMax/2)), 0) // best effort; needs privileges
	}
}

// ProbePIDNamespace returns an error if a guardian started from binary could not create a PID namespace. The test runs
// in a child process, because exec may change capabilities.
func ProbePIDNamespace(binary string) error {
	p, err := os.StartProcess(binary, []string{initProcessName, "try"}, &os.ProcAttr{
		Env: []string{"GOMAXPROCS=1"},
		Sys: &syscall.SysProcAttr{AmbientCaps: capability.Granted()},
	})
	if err != nil {
		return err
	}
	state, err := p.Wait()
	switch {
	case err != nil || state.Success():
		return err
	case !state.Exited():
		return errors.New(protocol.DescribeSignal(state.Sys().(syscall.WaitStatus).Signal()))
	}
	return os.NewSyscallError("unshare", syscall.Errno(state.ExitCode()))
}

func setProcessName(text string) {
	name := [16]byte{}
	copy(name[:15], text)
	unix.Prctl(unix.PR_SET_NAME, uintptr(unsafe.Pointer(&name)), 0, 0, 0) // cannot fail with a valid pointer
}
