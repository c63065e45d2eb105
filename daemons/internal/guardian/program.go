package guardian

import (
	"cmp"
	"fmt"
	"os/signal"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/daemons/deadline"
	"github.com/cohortd/cohort/daemons/internal/proc"
	"github.com/cohortd/cohort/daemons/internal/protocol"
	"github.com/cohortd/cohort/internal/sys/clock"
)

const programTag = "/program"

// foregroundProgram is the guardian's state for Spec.Program. Like a job, the program runs outside a PID namespace.
type foregroundProgram struct {
	pending   bool // there is a program, and its result has not been reported
	ignoreHUP bool // SIGHUP was ignored when the guardian started, as under nohup

	child    *childProcess // nil until the program is started
	executed bool          // the exec helper has become the program, so it is not started again
	exited   bool
	status   unix.WaitStatus
	stopSent bool // the program has received a signal that stands in for its stop signal

	signalAll   bool // the stop signal goes to all processes
	interrupted bool // the shutdown began before the result was reported
	result      protocol.ProgramResult

	lingerUntil time.Duration // on CLOCK_BOOTTIME; 0 unless the remaining processes may finish
}

func (p *foregroundProgram) isRunning() bool { return p.child != nil && !p.exited }

// lingers reports whether the program has exited, and the guardian waits for its remaining processes.
func (p *foregroundProgram) lingers(g *guardianProcess) bool {
	return p.lingerUntil != 0 && g.phase == phaseRunning && !g.childless
}

// step starts the program, or reports how it ended. It runs after checkShutdown, so an exit that the guardian sees only
// after the soft deadline does not count as a run that completed under the lease.
func (p *foregroundProgram) step(g *guardianProcess, now clock.Reading) {
	if !p.executed && p.isRunning() && p.child.execFinished() && p.child.execError == "" {
		p.executed = true
		g.releaseStandardFiles()
	}

	switch {
	case !p.pending:
	case p.lingers(g) && now.Boot < p.lingerUntil: // the lease is still renewed and enforced
	case p.exited:
		p.finish(g, protocol.ProgramResult{Started: p.child.execError == "", Status: syscall.WaitStatus(p.status), Error: p.child.execError})
	case p.child != nil:
	case g.phase >= phaseStopping:
		p.finish(g, protocol.ProgramResult{})
	case g.mayStartJobs(now):
		if err := p.start(g); err != nil {
			p.finish(g, protocol.ProgramResult{Error: err.Error()})
		}
	}
}

func (p *foregroundProgram) start(g *guardianProcess) (err error) {
	spec := &g.assignment.Spec
	sys := &syscall.SysProcAttr{Setpgid: true, Pgid: spec.Program.Group}
	switch spec.Program.Group {
	case protocol.NewSession:
		sys = &syscall.SysProcAttr{Setsid: true}
	case protocol.NewForegroundGroup:
		sys = &syscall.SysProcAttr{Foreground: true, Ctty: 0}
	}

	if p.ignoreHUP {
		signal.Ignore(unix.SIGHUP) // the program inherits this
	}

	env := mergeEnv(spec.Env, []string{fmt.Sprintf("%s=%d", protocol.EnvEpoch, spec.Epoch), proc.EnvTag + "=" + g.assignment.Token + programTag})
	args := append([]string{execProgram, spec.Program.Path}, spec.Program.Args...)
	p.child, err = g.forkHelper(args, &syscall.ProcAttr{Env: env, Files: []uintptr{0, 1, 2}, Sys: sys}, spec.Program.Path)
	if err != nil {
		return err
	}

	g.permitExec(p.child, false)
	return nil
}

// finish reports the result and stops the processes that the program left behind. If the program ended on its own, they
// get only the crash grace, because they have had their time and the next holder is waiting.
func (p *foregroundProgram) finish(g *guardianProcess, r protocol.ProgramResult) {
	p.pending = false
	r.Shutdown = g.reason
	if p.lingerUntil != 0 && !g.childless {
		r.Remaining = g.describeDescendants()
	}
	r.Killed = p.result.Killed
	p.result = r
	g.out.push(&protocol.Message{Kind: protocol.KindProgramExited, ProgramResult: r})
	if g.phase < phaseStopping {
		g.beginShutdown(deadline.Stop, g.assignment.Spec.Timing.Grace)
	}
}

// forward sends sig to the program's main process. It drops a signal that arrives before the program is executed.
func (p *foregroundProgram) forward(sig unix.Signal, stops bool) {
	if p.isRunning() && p.child.execFinished() {
		unix.Kill(p.child.pid, sig) // an unreaped child always exists
		p.stopSent = p.stopSent || stops
	}
}

// stop sends the stop signal to the program's main process, as a container runtime does. Unless signalAll is set, the other
// processes are left to stepStopping, which signals them once the main process has exited.
func (p *foregroundProgram) stop(g *guardianProcess) {
	p.interrupted = p.pending
	if !p.isRunning() {
		return
	}

	sig := cmp.Or(g.assignment.Spec.Program.StopSignal, unix.SIGTERM)
	var all []proc.Process
	if p.signalAll {
		all = proc.Descendants(g.self)          // before any signal, so that it omits the commands of a trap
		g.orphansSignaled = sig == unix.SIGTERM // a second SIGTERM would interrupt their cleanup
	}

	if !p.stopSent {
		_ = unix.Kill(p.child.pid, sig) // an unreaped child always exists
	}
	_ = unix.Kill(p.child.pid, unix.SIGCONT)
	for _, other := range all {
		if other.PID != p.child.pid {
			_ = other.Signal(sig) // the process may have exited
			_ = other.Signal(unix.SIGCONT)
		}
	}
}

// noteKill records that the grace of a planned stop has run out. It corrects a result that was already reported.
func (p *foregroundProgram) noteKill(g *guardianProcess) {
	requested := p.interrupted || p.stopSent
	if !requested || p.result.Killed {
		return
	}

	p.result.Killed = true
	if !p.pending {
		g.out.push(&protocol.Message{Kind: protocol.KindProgramExited, ProgramResult: p.result})
	}
}

// onChildExit records the wait status if pid is the program's main process.
func (p *foregroundProgram) onChildExit(g *guardianProcess, pid int, ws unix.WaitStatus) {
	if !p.isRunning() || p.child.pid != pid {
		return
	}
	g.readBarriers() // read any error that the exec helper reported before it exited
	g.closeBarrier(p.child)
	if p.child.execError == execTooLate {
		p.child = nil // the program has not run; retry if enough of the lease is left
		return
	}
	p.exited = true
	p.status = ws

	stopping := g.phase >= phaseStopping || p.stopSent || g.gotSIGTERM.Load()
	if wait := lingerTime(ws, g.assignment.Spec.Timing.StopGrace); wait > 0 && !stopping {
		p.lingerUntil = g.clock.Now().Boot + wait
	}
}
