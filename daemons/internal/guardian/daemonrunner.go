package guardian

import (
	"cmp"
	"errors"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/daemons/deadline"
	"github.com/cohortd/cohort/daemons/internal/proc"
	"github.com/cohortd/cohort/daemons/internal/protocol"
	"github.com/cohortd/cohort/internal/sys/clock"
)

// hookTag is the process tag of unlord hooks, and the prefix of the tags of lord hooks and jobs. A daemon's tag is its index
// in the Spec.
const hookTag = "/hook"

// pidfilePollInterval is how often the guardian reads the pidfile of a program that is daemonizing itself.
const pidfilePollInterval = 20 * time.Millisecond

// daemonRunner is the state machine that starts, restarts and stops one daemon inside the guardian.
type daemonRunner struct {
	index int
	spec  protocol.Daemon
	state protocol.State

	child    *childProcess // the most recently spawned child, until it exits
	pid      int           // the daemon's main process; with a pidfile, the launcher until the file names another
	pidfd    int           // of a process adopted from the pidfile, which may not be the guardian's child
	sessions []int         // of the last child and of processes adopted since; finds workers that outlive their master
	external proc.Family   // processes of a copy that was already running; they are not the guardian's descendants
	isolated bool          // the last child was started in a PID namespace
	dir      string        // in which the last child started; empty for an adopted copy

	orphans orphanWait

	startedAt time.Duration // time of the last start; this and the following are CLOCK_BOOTTIME readings
	until     time.Duration // earliest next start, or the deadline for the pidfile to appear
	nextPoll  time.Duration // when to read the pidfile, refresh external or look for orphans again
	failures  int
	starts    int
	lastExit  string
	changed   bool

	restartRequested bool
	urgent           bool // see protocol.KindUrgent
	stopping         gracefulStop
}

func newDaemonRunner(index int, d protocol.Daemon) *daemonRunner {
	d.StopSignal = cmp.Or(d.StopSignal, unix.SIGTERM)
	d.StopGrace = cmp.Or(d.StopGrace, protocol.DefaultStopGrace)
	d.Freq = cmp.Or(d.Freq, protocol.DefaultFreq)
	return &daemonRunner{index: index, spec: d, pidfd: -1, changed: true}
}

func (r *daemonRunner) tag() string { return "/" + strconv.Itoa(r.index) }

func (r *daemonRunner) usesPidfile() bool { return r.spec.Pidfile != "" }

func (r *daemonRunner) setState(s protocol.State) {
	r.state = s
	r.changed = true
}

func (r *daemonRunner) report() protocol.DaemonReport {
	return protocol.DaemonReport{
		State:    r.state,
		PID:      r.pid,
		Restarts: max(r.starts-1, 0),
		LastExit: r.lastExit,
		Isolated: r.isolated && r.pid != 0,
		Dir:      r.dir,
	}
}

// step advances the daemon's state machine during phaseRunning.
func (r *daemonRunner) step(g *guardianProcess, now clock.Reading) {
	if r.restartRequested {
		r.beginRestart(g, now)
	}

	switch r.state {
	case protocol.Stopping:
		r.stepStopping(g, now)
	case protocol.Waiting, protocol.Backoff:
		if r.orphans.isPending() {
			r.stepOrphans(g, now)
		}
		if !r.orphans.isPending() && now.Boot >= r.until && g.untilNextFork(now) <= 0 && g.deadline.MayStart(now) {
			r.start(g, now)
		}
	case protocol.Starting:
		r.stepStarting(g, now)
	case protocol.Running:
		if r.pidfd >= 0 && proc.IsReadable(r.pidfd) {
			r.onDaemonExit(g, now, "")
		} else if !r.external.IsEmpty() && now.Boot >= r.nextPoll {
			r.external.Refresh()
			r.nextPoll = now.Boot + familyRefreshInterval
		}
	}
}

// beginRestart stops a running daemon, or ends the restart delay of one that has exited.
func (r *daemonRunner) beginRestart(g *guardianProcess, now clock.Reading) {
	r.restartRequested = false
	r.failures = 0 // the next run may be of another release
	switch r.state {
	case protocol.Starting, protocol.Running:
		g.rememberProcesses(r.tag())
		r.stop(g)
	case protocol.Backoff:
		r.until = now.Boot
	}
}

// start spawns the daemon. If processes of the previous start are still alive, it kills them and tries again later.
func (r *daemonRunner) start(g *guardianProcess, now clock.Reading) {
	r.urgent = false

	switch ready, err := g.ensureNamespace(); {
	case err != nil:
		r.backOff(g, now, err.Error())
		return
	case !ready:
		return
	}

	if r.starts > 0 && g.killTagged(r.tag()) > 0 {
		r.until = now.Boot + killRetryInterval
		return
	}
	if g.assignment.Spec.Legion != "" {
		g.pollOrphans(now) // no orphan that exists now is from the new run
	}
	if r.starts > 0 {
		g.logUntagged(r.spec.Name)
	}
	if r.usesPidfile() && r.handleRunningCopy(g, now) {
		return
	}
	if r.usesPidfile() && !r.removeStalePidfile(g) {
		r.backOff(g, now, "cannot clear stale pidfile")
		return
	}

	process, err := g.spawn(r.spec.Command, protocol.BaseDir{}, r.spec.ProcAttr, r.tag(), r.spec.Name, false)
	if err != nil {
		r.backOff(g, now, err.Error())
		return
	}

	r.starts++
	r.child = process
	r.pid = process.pid
	r.sessions = []int{process.pid}
	r.isolated = g.namespace.inside
	r.startedAt = now.Boot
	r.nextPoll = now.Boot + pidfilePollInterval
	r.until = now.Boot + time.Duration(r.spec.Freq)*time.Second
	r.setState(protocol.Starting)
}

// stepStarting moves the daemon to Running once exec has succeeded or, if it uses a pidfile, once that file names one
// of the guardian's descendants.
func (r *daemonRunner) stepStarting(g *guardianProcess, now clock.Reading) {
	if r.child != nil {
		r.dir = r.child.dir
	}

	switch {
	case !r.usesPidfile():
		if r.child != nil && r.child.execFinished() && r.child.execError == "" {
			r.setState(protocol.Running)
		}
	case now.Boot < r.nextPoll:
	case r.adoptFromPidfile(g):
		r.setState(protocol.Running)
	case now.Boot >= r.until:
		g.sendLog(r.spec.Name, "timed out waiting for a pidfile that names one of the daemon's processes", true)
		r.backOff(g, now, "no pidfile")
	default:
		r.nextPoll = now.Boot + pidfilePollInterval
	}
}

// readPidfile returns the PID in the daemon's pidfile.
func (r *daemonRunner) readPidfile() (pid int, err error) {
	offMainThread(func() { pid, err = proc.ReadPidfile(r.spec.Pidfile, r.spec.ProcAttr.Credential) })
	return pid, err
}

// adoptFromPidfile makes the process named in the pidfile the daemon's main process, and reports whether it did. It
// accepts only descendants of the guardian or of an adopted copy, which rules out unrelated processes.
func (r *daemonRunner) adoptFromPidfile(g *guardianProcess) bool {
	pid, err := r.readPidfile()
	if err != nil || (r.child != nil && r.child.pid == pid && !r.child.execFinished()) {
		return false
	}

	p, err := proc.Stat(pid)
	r.external.Refresh()
	if err != nil || p.IsZombie() || (!proc.IsDescendant(p, g.self) && !r.external.Contains(p)) {
		return false
	}

	fd, err := p.OpenPidfd()
	if err != nil {
		return false
	}

	r.closePidfd()
	r.pid = pid
	r.pidfd = fd
	if r.external.Contains(p) {
		r.track(g, p)
	} else if !slices.Contains(r.sessions, p.Session) {
		r.sessions = append(r.sessions, p.Session)
	}

	r.changed = true
	return true
}

// removeStalePidfile removes the pidfile of a previous start and reports whether the daemon may be started. If the file
// names a process that is not a descendant of the guardian, that process is never signaled.
func (r *daemonRunner) removeStalePidfile(g *guardianProcess) bool {
	pid, err := r.readPidfile()
	if errors.Is(err, os.ErrNotExist) {
		return true
	}
	if err != nil && !errors.Is(err, proc.ErrNotPidfile) {
		g.sendLog(r.spec.Name, "pidfile: "+err.Error(), true)
		return false
	}

	if p, err := proc.Stat(pid); pid > 0 && err == nil && !p.IsZombie() {
		if proc.IsDescendant(p, g.self) {
			p.Signal(unix.SIGKILL) // the process may have exited
			return false           // an untagged previous copy is still alive; never run two
		}
		g.sendLog(r.spec.Name, "stale pidfile names process "+strconv.Itoa(pid)+", which this guardian did not start; not signaling it", true)
	}

	offMainThread(func() { err = proc.RemovePidfile(r.spec.Pidfile, pid, r.spec.ProcAttr.Credential) })
	if err != nil {
		g.sendLog(r.spec.Name, err.Error(), true)
		return false
	}
	return true
}

// onChildExit updates the daemon's state if the reaped child pid belongs to it.
func (r *daemonRunner) onChildExit(g *guardianProcess, pid int, ws unix.WaitStatus) {
	launched := r.child != nil && r.child.pid == pid
	failed := ""
	if launched {
		g.readBarriers() // read any error that the exec helper reported before it exited
		failed = r.child.execError
		r.dir = r.child.dir
		g.closeBarrier(r.child)
		r.child = nil
	}

	if pid != r.pid {
		return
	}

	now := g.clock.Now()
	switch {
	case r.stopping.begun:
		r.onDaemonExit(g, now, cmp.Or(failed, formatWaitStatus(ws)))
	case failed == execTooLate:
		r.lastExit = ""
		r.starts--
		r.scheduleStart(now, 0, protocol.Waiting) // too little lease was left; not a failure
	case failed != "":
		r.onDaemonExit(g, now, failed)
	case launched && r.usesPidfile() && r.state == protocol.Starting && ws.Exited() && ws.ExitStatus() == 0:
		r.pid = 0 // the launcher daemonized; the pidfile will name the real process
		r.nextPoll = now.Boot
	default:
		r.onDaemonExit(g, now, formatWaitStatus(ws))
	}
}

// onDaemonExit handles the exit of the daemon's main process. A daemon with a pidfile may have handed over to a
// successor, as programs that upgrade their own binary do; the successor is then adopted.
func (r *daemonRunner) onDaemonExit(g *guardianProcess, now clock.Reading, exitReason string) {
	if r.pidfd >= 0 {
		exitReason = cmp.Or(exitReason, "ended")
	}

	r.closePidfd()
	r.pid = 0
	if g.stopOnExit {
		g.beginShutdown(deadline.Stop, 0)
	}

	switch {
	case r.stopping.begun:
		r.lastExit = exitReason
		r.changed = true
	case r.usesPidfile() && r.state == protocol.Running && r.adoptFromPidfile(g):
		g.sendLog(r.spec.Name, "daemon handed over to new process "+strconv.Itoa(r.pid), false)
	default:
		r.backOff(g, now, exitReason)
		r.noteOrphans(g, now)
	}
}

// backOff records a failure, kills the daemon's remaining processes and schedules a restart with exponential backoff.
func (r *daemonRunner) backOff(g *guardianProcess, now clock.Reading, exitReason string) {
	if r.starts > 0 && now.Boot-r.startedAt >= protocol.StableUptime {
		r.failures = 0
	}
	g.killTagged(r.tag())
	r.lastExit = exitReason
	r.scheduleStart(now, protocol.RestartDelay(r.failures, rand.Float64()), protocol.Backoff)
	r.failures++
}

func (r *daemonRunner) scheduleStart(now clock.Reading, delay time.Duration, s protocol.State) {
	r.closePidfd()
	r.pid = 0
	r.until = now.Boot + delay
	r.setState(s)
}

func (r *daemonRunner) closePidfd() {
	if r.pidfd >= 0 {
		unix.Close(r.pidfd)
		r.pidfd = -1
	}
}

// stop begins the stop of the daemon, unless a restart has already begun it.
func (r *daemonRunner) stop(g *guardianProcess) {
	if r.stopping.begun {
		return
	}

	r.external.Refresh() // the workers cannot be found by descent once their master has exited
	if r.usesPidfile() && r.state == protocol.Starting {
		r.adoptFromPidfile(g) // prefer signaling the daemon to signaling its launcher
	}
	if r.pidfd < 0 {
		g.closeBarrier(r.child)
	}

	grace := r.spec.PlannedGrace()
	if r.urgent {
		grace = r.spec.UrgentGrace()
	}

	r.stopping.begin(g, r.tag(), r.firstProcess(), r.spec.StopSignal, grace)
	if r.state == protocol.Starting || r.state == protocol.Running {
		r.setState(protocol.Stopping)
	}
}

// firstProcess returns the daemon's main process. One that was adopted from a pidfile is signaled without its process group.
func (r *daemonRunner) firstProcess() firstProcess {
	first := firstProcess{pid: r.pid, running: r.pid != 0}
	if r.pidfd >= 0 {
		first.signalAlone = func(sig unix.Signal) { unix.PidfdSendSignal(r.pidfd, sig, nil, 0) } // the process may have exited
	}
	return first
}

// stepStopping advances the stop of the daemon. Once that has finished, it schedules the next start, unless the guardian is
// shutting down.
func (r *daemonRunner) stepStopping(g *guardianProcess, now clock.Reading) {
	if !r.stopping.isPending() {
		return
	}
	if r.pidfd >= 0 && proc.IsReadable(r.pidfd) {
		r.onDaemonExit(g, now, "")
	}

	wasKilled := r.stopping.killed
	r.stopping.step(g, now, r.firstProcess())
	if r.stopping.killed && !wasKilled && !g.eof {
		g.out.push(&protocol.Message{Kind: protocol.KindKilled, DaemonIndex: r.index, Grace: now.Boot - r.stopping.begunAt})
	}

	switch {
	case !r.stopping.finished:
	case g.phase >= phaseStopping:
		r.setState(protocol.Stopped)
	default:
		r.stopping = gracefulStop{}
		r.scheduleStart(now, 0, protocol.Waiting)
	}
}

// nextWakeup returns the time until step has work to do.
func (r *daemonRunner) nextWakeup(g *guardianProcess, now clock.Reading) time.Duration {
	if r.restartRequested {
		return 0
	}

	switch r.state {
	case protocol.Backoff, protocol.Waiting:
		if r.orphans.isPending() {
			return r.nextPoll - now.Boot
		}
		if !g.deadline.MayStart(now) {
			return time.Hour // the next renewal wakes the event loop
		}
		return max(r.until-now.Boot, g.untilNextFork(now))
	case protocol.Stopping:
		return r.stopping.nextWakeup(g, now)
	case protocol.Starting:
		if r.usesPidfile() {
			return min(r.nextPoll, r.until) - now.Boot
		}
	case protocol.Running:
		if !r.external.IsEmpty() {
			return r.nextPoll - now.Boot
		}
	}
	return time.Hour
}
