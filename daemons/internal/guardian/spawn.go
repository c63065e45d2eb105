package guardian

import (
	"errors"
	"os"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/daemons/deadline"
	"github.com/cohortd/cohort/daemons/internal/proc"
	"github.com/cohortd/cohort/daemons/internal/protocol"
	"github.com/cohortd/cohort/internal/sys/clock"
	"github.com/cohortd/cohort/internal/sys/headroom"
)

// childProcess is a forked child of the guardian. It starts as the exec helper and then executes its program.
type childProcess struct {
	pid       int
	source    string // name of the daemon, hook or job
	barrier   int    // socket to the exec helper; -1 once exec has succeeded or failed
	dir       string // in which the program starts; empty if unknown
	execError string // why the helper did not execute the program
}

// execFinished reports whether the exec helper has executed the program or given up.
func (p *childProcess) execFinished() bool { return p.barrier < 0 }

// enterEpochDir makes the directory in which the epoch began the one that programs inherit. It may have been deleted if
// this guardian only runs the unlord hooks of another. After any other error, the guardian keeps the node's directory.
func (g *guardianProcess) enterEpochDir() {
	spec := &g.assignment.Spec
	if spec.EpochDir == "" {
		return
	}
	offMainThread(func() { // all threads share the directory
		if err := os.Chdir(spec.EpochDir); errors.Is(err, os.ErrNotExist) {
			os.Chdir(spec.WorkDir) // best effort
		}
	})
}

// baseDir returns the directory of a hook or job. With keep, that is the guardian's own for as long as it exists.
func (g *guardianProcess) baseDir(keep bool) protocol.BaseDir {
	return protocol.BaseDir{Path: g.assignment.Spec.WorkDir, IfDeleted: keep}
}

// spawn starts a command through the exec helper; see exechelper.go for the protocol. Unlike other commands, an unlord
// hook may be started during shutdown, until the cleanup time ends.
func (g *guardianProcess) spawn(
	command string, base protocol.BaseDir, attr protocol.ProcAttr, tag, source string, unlordHook bool,
) (*childProcess, error) {
	if err := g.namespace.setForChildren(!strings.HasPrefix(tag, hookTag) && g.namespace.initPID != 0); err != nil {
		return nil, err
	}

	stdout, err := g.newOutputPipe(source, "stdout")
	if err != nil {
		return nil, err
	}

	stderr, err := g.newOutputPipe(source, "stderr")
	if err != nil {
		unix.Close(stdout)
		return nil, err
	}

	g.owners.add(tag)
	process, err := g.forkHelper(append([]string{command}, attr.Args(base)...), &syscall.ProcAttr{
		Env:   append(mergeEnv(g.env, attr.Env), proc.EnvTag+"="+g.assignment.Token+tag),
		Files: []uintptr{uintptr(g.devNull), uintptr(stdout), uintptr(stderr)},
		Sys:   &syscall.SysProcAttr{Setsid: true}, // no Pdeathsig: Go's parent check would compare PIDs of different namespaces
	}, source)
	unix.Close(stdout) // before the program runs, because it can lock its pipes
	unix.Close(stderr)
	if err != nil {
		return nil, err
	}

	g.permitExec(process, unlordHook)
	return process, nil
}

// forkHelper starts the exec helper with args. It then waits for permitExec.
func (g *guardianProcess) forkHelper(args []string, attr *syscall.ProcAttr, source string) (*childProcess, error) {
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, os.NewSyscallError("socketpair", err)
	}

	attr.Files = append(attr.Files, uintptr(pair[1]))
	pid, err := syscall.ForkExec("/proc/self/exe", append([]string{ExecHelperName}, args...), attr)
	unix.Close(pair[1])
	if err != nil {
		unix.Close(pair[0])
		return nil, os.NewSyscallError("fork", err)
	}

	g.childless = false
	g.lastScan = processScan{}
	process := &childProcess{pid: pid, source: source, barrier: pair[0]}
	unix.SetNonblock(process.barrier, true) // cannot fail on a socket
	if err := g.cgroup.Add(pid); err != nil {
		g.sendLog(source, "failed to add process to cgroup; tracking by process tree: "+err.Error(), true)
		g.cgroup = ""
	}
	return process, nil
}

// permitExec permits an exec helper to execute its program if the lease allows that.
func (g *guardianProcess) permitExec(process *childProcess, unlordHook bool) {
	g.readControl() // honor a stop request or EOF that arrived during the fork
	now := g.clock.Now()
	p := execPermit{since: g.deadline.Since, maxAge: -1, oomScoreAdj: int64(g.programScore()), nice: int64(g.nice)}
	switch t := g.deadline.Timing; {
	case g.deadline.Forever:
	case unlordHook:
		p.maxAge = t.Lease - t.Kill + t.Cleanup
	default:
		p.maxAge = t.Lease - t.Soft - deadline.StartMargin
	}

	if (!unlordHook && (g.eof || g.phase >= phaseStopping)) || p.expired(now) {
		g.closeBarrier(process) // the helper reads EOF and exits
		process.execError = execTooLate
		return
	}

	unix.Write(process.barrier, p.encode()) // a dead helper is noticed when it is reaped
	g.pendingExecs = append(g.pendingExecs, process)
	g.lastFork = now.Boot
}

// programScore returns the OOM score for the guardian's programs. A foreground program keeps the score of its caller, which
// chose it for that program.
func (g *guardianProcess) programScore() int {
	if g.assignment.Spec.Program.Path != "" {
		return g.oomScoreAdj
	}
	return headroom.ProgramScore(g.oomScoreAdj)
}

// untilNextFork returns how long the next daemon must wait, unless a pending exec finishes first. Exec helpers start with the
// guardian's priority, so many at once would delay the node's renewals. One that hangs delays the others only briefly.
func (g *guardianProcess) untilNextFork(now clock.Reading) time.Duration {
	const (
		maxPendingExecs = 2
		maxExecTime     = 200 * time.Millisecond
	)
	if len(g.pendingExecs) < maxPendingExecs {
		return 0
	}
	return g.lastFork + maxExecTime - now.Boot
}

// closeBarrier closes the socket to the exec helper. A helper that is still waiting for its permit then exits.
func (g *guardianProcess) closeBarrier(process *childProcess) {
	if process != nil && process.barrier >= 0 {
		unix.Close(process.barrier)
		process.barrier = -1
	}
}

// readBarriers reads the results of pending execs.
func (g *guardianProcess) readBarriers() {
	for _, process := range g.pendingExecs {
		g.readBarrier(process)
	}
	g.pendingExecs = slices.DeleteFunc(g.pendingExecs, (*childProcess).execFinished)
}

// readBarrier reads all that an exec helper has reported so far. EOF without an error means that exec succeeded.
func (g *guardianProcess) readBarrier(process *childProcess) {
	for !process.execFinished() {
		var b [256]byte
		n, err := unix.Read(process.barrier, b[:])
		if err == unix.EAGAIN || err == unix.EINTR {
			return
		}
		if n <= 0 {
			g.closeBarrier(process)
			return
		}

		reports := strings.Split(process.execError+string(b[:n]), endOfNote)
		last := len(reports) - 1
		process.execError = reports[last]
		for _, note := range reports[:last] {
			if strings.HasPrefix(note, "/") {
				process.dir = note
			} else {
				g.sendLog(process.source, note, true)
			}
		}
	}
}

// signalGroup signals the process group led by the child pid. The child must not have been reaped, or the group must have
// another member, so that its ID cannot have been reused.
func signalGroup(pid int, sig unix.Signal) {
	unix.Kill(-pid, sig) // the process may have exited
}

// formatWaitStatus describes how a process exited, in the format of os.ProcessState.
func formatWaitStatus(ws unix.WaitStatus) string {
	if ws.Signaled() {
		return protocol.DescribeSignal(ws.Signal())
	}
	return "exit status " + strconv.Itoa(ws.ExitStatus())
}
