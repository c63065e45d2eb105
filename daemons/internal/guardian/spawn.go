package guardian

import (
	"os"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/daemons/deadline"
	"github.com/cohortd/cohort/daemons/internal/proc"
	"github.com/cohortd/cohort/daemons/internal/protocol"
)

// childProcess is a program on its way: forked, and perhaps not yet executed.
type childProcess struct {
	pid       int
	barrier   int    // the guardian's end; -1 once the program runs or never will
	execError string // what the stage told instead of becoming the program
}

// execFinished is true once the stage is a program or has given up.
func (l *childProcess) execFinished() bool { return l.barrier < 0 }

// spawn starts a command behind the barrier; see the stage for the order of things. An unlord hook may be started while
// the guardian is ending, until the kill time.
func (g *guardianProcess) spawn(command string, attr protocol.Manner, tag, source string, unlordHook bool) (*childProcess, error) {
	if err := g.namespace.setForChildren(!strings.HasPrefix(tag, hookTag) && g.namespace.initPID != 0); err != nil {
		return nil, err
	}
	stdout, err := g.newOutputPipe(source, "stdout")
	if err != nil {
		return nil, err
	}
	defer unix.Close(stdout)
	stderr, err := g.newOutputPipe(source, "stderr")
	if err != nil {
		return nil, err
	}
	defer unix.Close(stderr)
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, os.NewSyscallError("socketpair", err)
	}
	env := append(mergeEnv(g.env, attr.Env), proc.EnvTag+"="+g.assignment.Token+tag)
	pid, err := syscall.ForkExec("/proc/self/exe", append([]string{ExecHelperName, command}, attr.Args()...), &syscall.ProcAttr{
		Env:   env,
		Files: []uintptr{uintptr(g.devNull), uintptr(stdout), uintptr(stderr), uintptr(pair[1])},
		Sys:   &syscall.SysProcAttr{Setsid: true}, // not Pdeathsig: Go compares pids of two namespaces then
	})
	unix.Close(pair[1])
	if err != nil {
		unix.Close(pair[0])
		return nil, os.NewSyscallError("fork", err)
	}
	g.childless = false
	l := &childProcess{pid: pid, barrier: pair[0]}
	unix.SetNonblock(l.barrier, true) //nolint:errcheck // cannot fail on a socket
	if err := g.cgroup.Add(pid); err != nil {
		g.sendLog(source, "cgroup cannot be used, killing by tree: "+err.Error(), true)
		g.cgroup = ""
	}
	g.readControl() // a stop or an end of the channel that came meanwhile counts
	now := g.clock.Now()
	p := execPermit{since: g.deadline.Since, maxAge: -1, oomScoreAdj: g.oomScoreAdj, nice: int64(g.nice), keepOOM: !g.oomChanged}
	switch t := g.deadline.Timing; {
	case g.deadline.Forever:
	case unlordHook:
		p.maxAge = t.Lease - t.Kill
	default:
		p.maxAge = t.Lease - t.Soft - deadline.StartMargin
	}
	if !unlordHook && (g.eof || g.phase >= phaseStopping) || p.expired(now) {
		g.closeBarrier(l) // the stage sees the end of the file and goes away
		l.execError = execTooLate
		return l, nil
	}
	unix.Write(l.barrier, p.encode()) //nolint:errcheck // a dead stage is noticed when it is reaped
	g.pendingExecs = append(g.pendingExecs, l)
	return l, nil
}

// closeBarrier closes the barrier: a stage that still waits there gives up.
func (g *guardianProcess) closeBarrier(l *childProcess) {
	if l != nil && l.barrier >= 0 {
		unix.Close(l.barrier)
		l.barrier = -1
	}
}

// readBarriers reads what stages tell: nothing and the end when they have become their program.
func (g *guardianProcess) readBarriers() {
	kept := g.pendingExecs[:0]
	for _, l := range g.pendingExecs {
		if l.barrier < 0 {
			continue
		}
		var b [256]byte
		n, err := unix.Read(l.barrier, b[:])
		switch {
		case err == unix.EAGAIN || err == unix.EINTR:
			kept = append(kept, l)
			continue
		case n > 0:
			l.execError += string(b[:n])
			kept = append(kept, l) // the end comes next
			continue
		}
		g.closeBarrier(l)
	}
	clear(g.pendingExecs[len(kept):])
	g.pendingExecs = kept
}

// signalGroup signals the process group that a child of ours leads. The child is not reaped yet, so the number is its own.
func signalGroup(pid int, sig unix.Signal) {
	unix.Kill(-pid, sig) //nolint:errcheck // gone already
}

func formatWaitStatus(ws unix.WaitStatus) string {
	if ws.Signaled() {
		return protocol.ExitSignalPrefix + ws.Signal().String()
	}
	return "exit status " + strconv.Itoa(ws.ExitStatus())
}
