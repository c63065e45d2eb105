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
)

const (
	initProcessName = "cohort-init"
	initTag         = "/init"
)

// pidNamespace is the pid namespace of a guardian's daemons. Its first process, the init, only waits. When the init dies the
// kernel kills all that is inside, wherever it has got to, and reports the init's death when all of it is gone; and the
// init dies with the guardian. The guardian itself stays outside: there its pid is the one that the node and Sweep know.
type pidNamespace struct {
	mode       protocol.Isolation
	initPID    int  // pid of the init; 0: there is none
	ready      bool // the kernel will kill it with us
	killed     bool // by us
	initErr    error
	initSocket int // the channel on which it tells that it is ready, and sees the end if we die before that
	outerFD    int // descriptors of the two namespaces
	innerFD    int
	inside     bool // this thread's children are born inside
}

// errInitFailed says that a namespace was made in vain.
var errInitFailed = errors.New("its init cannot run")

// ensureNamespace says whether daemons may be started: their namespace has an init that will end with this guardian, or there is to
// be no namespace. It makes one for the first daemon.
func (g *guardianProcess) ensureNamespace() (ready bool, err error) {
	s := &g.namespace
	if s.mode == protocol.IsolateOff {
		return true, nil
	}
	if s.initPID != 0 {
		var b [1]byte
		if n, _, err := unix.Recvfrom(s.initSocket, b[:], unix.MSG_DONTWAIT); err == nil && n == 1 {
			s.ready = true
		}
		return s.ready, nil
	}
	err, s.initErr = s.initErr, nil
	if err == nil {
		err = g.createNamespace()
	}
	if err == nil || s.mode == protocol.IsolateOn {
		return false, err
	}
	s.mode = protocol.IsolateOff
	g.sendLog("", "no pid namespace for the daemons, they are found by tree: "+err.Error(), false)
	return true, nil
}

// setForChildren has this thread, and no other one forks, fork inside or outside from now on.
func (s *pidNamespace) setForChildren(inside bool) error {
	if s.inside == inside {
		return nil
	}
	fd := s.outerFD
	if inside {
		fd = s.innerFD
	}
	if err := unix.Setns(fd, unix.CLONE_NEWPID); err != nil {
		return os.NewSyscallError("setns", err)
	}
	s.inside = inside
	return nil
}

// createNamespace makes the namespace and its init.
func (g *guardianProcess) createNamespace() error {
	s := &g.namespace
	if err := s.setForChildren(false); err != nil { // a namespace can only be made from our own
		return err
	}
	if s.outerFD == 0 {
		fd, err := unix.Open("/proc/thread-self/ns/pid", unix.O_RDONLY|unix.O_CLOEXEC, 0)
		if err != nil {
			return os.NewSyscallError("open namespace", err)
		}
		s.outerFD = fd
	}
	if err := unix.Setns(s.outerFD, unix.CLONE_NEWPID); err != nil { // changes nothing; before there is no way back
		return os.NewSyscallError("setns", err)
	}
	if err := unix.Unshare(unix.CLONE_NEWPID); err != nil {
		return os.NewSyscallError("unshare", err)
	}
	s.inside = true
	if err := g.forkInit(); err != nil {
		return err
	}
	fd, err := unix.Open("/proc/thread-self/ns/pid_for_children", unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		s.kill() // reaped like any child
		s.close()
		return os.NewSyscallError("open namespace", err)
	}
	s.innerFD = fd
	g.cgroup.Add(s.initPID) //nolint:errcheck // the daemons' own add tells
	return nil
}

// forkInit starts the init: the first child in a new namespace. It has no session of its own: the guardian's tells whose it
// is, to a node that has lost the guardian.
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
	g.namespace.initPID, g.namespace.initSocket, g.namespace.ready, g.namespace.killed = pid, life[0], false, false
	g.childless = false
	return nil
}

// kill kills the init, and so all that is inside.
func (s *pidNamespace) kill() {
	if s.initPID != 0 {
		s.killed = true
		unix.Kill(s.initPID, unix.SIGKILL) //nolint:errcheck // ours and not reaped, so it is there
	}
}

// onChildExit takes note of a child's end. With the init's everything inside is gone and reaped; the next daemon that starts
// gets a new namespace.
func (s *pidNamespace) onChildExit(g *guardianProcess, pid int) {
	if s.initPID == 0 || s.initPID != pid {
		return
	}
	switch {
	case s.killed, g.phase >= phaseStopping:
	case !s.ready:
		s.initErr = errInitFailed
	default:
		g.sendLog("", "the init of the daemons' pid namespace was killed, and so were they", true)
	}
	s.close()
	s.setForChildren(false) //nolint:errcheck // the next fork tries again
}

func (s *pidNamespace) close() {
	unix.Close(s.initSocket)
	if s.innerFD > 0 {
		unix.Close(s.innerFD)
	}
	s.initPID, s.initSocket, s.innerFD = 0, 0, 0
}

// onlyInitLeft says that of all that this guardian has started only the init is left.
func (s *pidNamespace) onlyInitLeft(self int) bool {
	if s.initPID == 0 {
		return false
	}
	left := proc.Descendants(self)
	return len(left) == 1 && left[0].PID == s.initPID
}

// initMain is the first process of a pid namespace. It returns when the guardian died before the kernel could be asked
// to end them together. With an argument it only tries whether there could be one.
func initMain(args []string) int {
	runtime.LockOSThread()
	if len(args) > 1 {
		var errno syscall.Errno
		errors.As(unix.Unshare(unix.CLONE_NEWPID), &errno)
		return int(errno)
	}
	setProcessName(initProcessName)
	unix.Prctl(unix.PR_SET_PDEATHSIG, uintptr(unix.SIGKILL), 0, 0, 0) //nolint:errcheck // cannot fail with these values
	// Nobody inside can kill an init, but the handlers that Go has installed would end it. With SIGCHLD ignored the kernel
	// reaps the orphans that come to it.
	signal.Ignore()
	offsetPIDs()
	unix.Write(controlFD, []byte{0})     //nolint:errcheck // ready
	readFull(controlFD, make([]byte, 1)) //nolint:errcheck // nobody ever writes: this is the end
	return 0
}

// offsetPIDs has the kernel count from the middle on. A pidfile that a daemon writes by itself names a process by its number
// in here. Outside, low numbers are those of the machine's own processes, and the guardian's and the node's in a container:
// a script that signals what such a file names should rather find nobody.
func offsetPIDs() {
	b, _ := os.ReadFile("/proc/sys/kernel/pid_max") // with an error it stays as it is
	if pidMax, err := strconv.Atoi(strings.TrimSpace(string(b))); err == nil {
		os.WriteFile("/proc/sys/kernel/ns_last_pid", []byte(strconv.Itoa(pidMax/2)), 0) //nolint:errcheck // only when allowed
	}
}

// ProbePIDNamespace says whether a guardian may make pid namespaces. Another process tries: capabilities may change with exec.
func ProbePIDNamespace(binary string) error {
	p, err := os.StartProcess(binary, []string{initProcessName, "try"}, &os.ProcAttr{Env: []string{"GOMAXPROCS=1"}})
	if err != nil {
		return err
	}
	state, err := p.Wait()
	if err == nil && !state.Success() {
		err = os.NewSyscallError("unshare", syscall.Errno(state.ExitCode()))
	}
	return err
}

func setProcessName(text string) {
	name := [16]byte{}
	copy(name[:15], text)
	unix.Prctl(unix.PR_SET_NAME, uintptr(unsafe.Pointer(&name)), 0, 0, 0) //nolint:errcheck // cosmetic
}
