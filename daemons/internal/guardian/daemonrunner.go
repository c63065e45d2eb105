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

	"github.com/cohortd/cohort/daemons/internal/proc"
	"github.com/cohortd/cohort/daemons/internal/protocol"
	"github.com/cohortd/cohort/internal/sys/clock"
)

// hookTag is the process tag of hooks and the prefix of the tags of jobs. A daemon's tag is its index in the Spec.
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

	startedAt time.Duration // time of the last start; this and the following are CLOCK_BOOTTIME readings
	until     time.Duration // earliest next start, or the deadline for the pidfile to appear
	nextPoll  time.Duration // when to read the pidfile, or to refresh external, again
	killAt    time.Duration // when to send SIGKILL during a stop
	stoppedAt time.Duration // when the stop signal was sent; 0 if it was not, or if the SIGKILL has been reported
	failures  int
	starts    int
	lastExit  string
	changed   bool

	restartRequested bool
}

func newDaemonRunner(index int, d protocol.Daemon) *daemonRunner {
	d.StopSignal = cmp.Or(d.StopSignal, unix.SIGTERM)
	d.StopGrace = cmp.Or(d.StopGrace, protocol.DefaultStopGrace)
	d.Freq = cmp.Or(d.Freq, protocol.DefaultFreq)
	return &daemonRunner{index: index, spec: d, pidfd: -1, changed: true}
}

func (k *daemonRunner) tag() string { return "/" + strconv.Itoa(k.index) }

func (k *daemonRunner) usesPidfile() bool { return k.spec.Pidfile != "" }

func (k *daemonRunner) setState(s protocol.State) {
	k.state = s
	k.changed = true
}

func (k *daemonRunner) report() protocol.DaemonReport {
	return protocol.DaemonReport{
		State:    k.state,
		PID:      k.pid,
		Restarts: max(k.starts-1, 0),
		LastExit: k.lastExit,
		Isolated: k.isolated && k.pid != 0,
	}
}

// step advances the daemon's state machine during phaseRunning.
func (k *daemonRunner) step(g *guardianProcess, now clock.Reading) {
	if k.restartRequested {
		k.beginRestart(g, now)
	}
	switch k.state {
	case protocol.Stopping, protocol.Stopped:
		k.stepRestarting(g, now)
	case protocol.Waiting, protocol.Backoff:
		if now.Boot >= k.until && g.untilNextFork(now) <= 0 && g.deadline.MayStart(now) {
			k.start(g, now)
		}
	case protocol.Starting:
		k.stepStarting(g, now)
	case protocol.Running:
		if k.pidfd >= 0 && proc.IsReadable(k.pidfd) {
			k.onDaemonExit(g, now, "")
		} else if !k.external.IsEmpty() && now.Boot >= k.nextPoll {
			k.external.Refresh()
			k.nextPoll = now.Boot + familyRefreshInterval
		}
	}
}

// beginRestart stops a running daemon, or ends the restart delay of one that has exited.
func (k *daemonRunner) beginRestart(g *guardianProcess, now clock.Reading) {
	k.restartRequested = false
	switch k.state {
	case protocol.Starting, protocol.Running:
		k.stop(g, now)
	case protocol.Backoff:
		k.until = now.Boot
	}
}

// stepRestarting schedules the next start once all processes of the daemon have exited, or its main process has exited
// and the grace period has expired. start kills the processes that remain.
func (k *daemonRunner) stepRestarting(g *guardianProcess, now clock.Reading) {
	k.stepStopping(g, now)
	if k.pid == 0 && (now.Boot >= k.killAt || g.signalTagged(k.tag(), 0) == 0) {
		k.killRemaining(g, now)
		k.scheduleStart(now, 0, protocol.Waiting)
	}
}

// start spawns the daemon. If processes of the previous start are still alive, it kills them and tries again later.
func (k *daemonRunner) start(g *guardianProcess, now clock.Reading) {
	switch ready, err := g.ensureNamespace(); {
	case err != nil:
		k.backOff(g, now, err.Error())
		return
	case !ready:
		return
	}
	if k.starts > 0 && g.killTagged(k.tag()) > 0 {
		k.until = now.Boot + killRetryInterval
		return
	}
	if k.usesPidfile() && k.handleRunningCopy(g, now) {
		return
	}
	if k.usesPidfile() && !k.removeStalePidfile(g) {
		k.backOff(g, now, "cannot clear stale pidfile")
		return
	}
	l, err := g.spawn(k.spec.Command, k.spec.ProcAttr, k.tag(), k.spec.Name, false)
	if err != nil {
		k.backOff(g, now, err.Error())
		return
	}
	k.starts++
	k.child = l
	k.pid = l.pid
	k.sessions = []int{l.pid}
	k.isolated = g.namespace.inside
	k.startedAt = now.Boot
	k.nextPoll = now.Boot + pidfilePollInterval
	k.until = now.Boot + time.Duration(k.spec.Freq)*time.Second
	k.setState(protocol.Starting)
}

// stepStarting moves the daemon to Running once exec has succeeded or, if it uses a pidfile, once that file names one
// of the guardian's descendants.
func (k *daemonRunner) stepStarting(g *guardianProcess, now clock.Reading) {
	switch {
	case !k.usesPidfile():
		if k.child != nil && k.child.execFinished() && k.child.execError == "" {
			k.setState(protocol.Running)
		}
	case now.Boot < k.nextPoll:
	case k.adoptFromPidfile(g):
		k.setState(protocol.Running)
	case now.Boot >= k.until:
		g.sendLog(k.spec.Name, "timed out waiting for a pidfile that names one of the daemon's processes", true)
		k.backOff(g, now, "no pidfile")
	default:
		k.nextPoll = now.Boot + pidfilePollInterval
	}
}

// adoptFromPidfile makes the process named in the pidfile the daemon's main process, and reports whether it did. It
// accepts only descendants of the guardian or of an adopted copy, which rules out unrelated processes.
func (k *daemonRunner) adoptFromPidfile(g *guardianProcess) bool {
	pid, err := proc.ReadPidfile(k.spec.Pidfile)
	if err != nil || (k.child != nil && k.child.pid == pid && !k.child.execFinished()) {
		return false
	}
	p, err := proc.Stat(pid)
	k.external.Refresh()
	if err != nil || p.IsZombie() || (!proc.IsDescendant(p, g.self) && !k.external.Contains(p)) {
		return false
	}
	fd, err := p.OpenPidfd()
	if err != nil {
		return false
	}
	k.closePidfd()
	k.pid = pid
	k.pidfd = fd
	if k.external.Contains(p) {
		k.track(g, p)
	} else if !slices.Contains(k.sessions, p.Session) {
		k.sessions = append(k.sessions, p.Session)
	}
	k.changed = true
	return true
}

// removeStalePidfile removes the pidfile of a previous start and reports whether the daemon may be started. If the file
// names a process that is not a descendant of the guardian, that process is never signaled.
func (k *daemonRunner) removeStalePidfile(g *guardianProcess) bool {
	pid, err := proc.ReadPidfile(k.spec.Pidfile)
	if errors.Is(err, os.ErrNotExist) {
		return true
	}
	if err != nil && !errors.Is(err, proc.ErrNotPidfile) {
		g.sendLog(k.spec.Name, "pidfile: "+err.Error(), true)
		return false
	}
	if p, err := proc.Stat(pid); pid > 0 && err == nil && !p.IsZombie() {
		if proc.IsDescendant(p, g.self) {
			p.Signal(unix.SIGKILL) // the process may have exited
			return false           // an untagged previous copy is still alive; never run two
		}
		g.sendLog(k.spec.Name, "stale pidfile names process "+strconv.Itoa(pid)+", which this guardian did not start; not signaling it", true)
	}
	if err := proc.RemovePidfile(k.spec.Pidfile, pid); err != nil {
		g.sendLog(k.spec.Name, err.Error(), true)
		return false
	}
	return true
}

// onChildExit updates the daemon's state if the reaped child pid belongs to it.
func (k *daemonRunner) onChildExit(g *guardianProcess, pid int, ws unix.WaitStatus) {
	launched := k.child != nil && k.child.pid == pid
	failed := ""
	if launched {
		g.readBarriers() // read any error that the exec helper reported before it exited
		failed = k.child.execError
		g.closeBarrier(k.child)
		k.child = nil
	}
	if pid != k.pid {
		return
	}
	now := g.clock.Now()
	switch {
	case g.phase >= phaseStopping:
		k.onDaemonExit(g, now, cmp.Or(failed, formatWaitStatus(ws)))
	case failed == execTooLate:
		k.lastExit = ""
		k.starts--
		k.scheduleStart(now, 0, protocol.Waiting) // too little lease was left; not a failure
	case failed != "":
		k.onDaemonExit(g, now, failed)
	case launched && k.usesPidfile() && k.state == protocol.Starting && ws.Exited() && ws.ExitStatus() == 0:
		k.pid = 0 // the launcher daemonized; the pidfile will name the real process
		k.nextPoll = now.Boot
	default:
		k.onDaemonExit(g, now, formatWaitStatus(ws))
	}
}

// onDaemonExit handles the exit of the daemon's main process. A daemon with a pidfile may have handed over to a
// successor, as programs that upgrade their own binary do; the successor is then adopted.
func (k *daemonRunner) onDaemonExit(g *guardianProcess, now clock.Reading, exitReason string) {
	if k.pidfd >= 0 {
		exitReason = cmp.Or(exitReason, "ended")
	}
	k.closePidfd()
	k.pid = 0
	switch {
	case g.phase >= phaseStopping:
		k.lastExit = exitReason
		k.setState(protocol.Stopped)
	case k.state == protocol.Stopping: // a requested restart
		k.lastExit = exitReason
	case k.usesPidfile() && k.state == protocol.Running && k.adoptFromPidfile(g):
		g.sendLog(k.spec.Name, "daemon handed over to new process "+strconv.Itoa(k.pid), false)
	default:
		k.backOff(g, now, exitReason)
	}
}

// backOff records a failure, kills the daemon's remaining processes and schedules a restart with exponential backoff.
func (k *daemonRunner) backOff(g *guardianProcess, now clock.Reading, exitReason string) {
	if k.starts > 0 && now.Boot-k.startedAt >= protocol.StableUptime {
		k.failures = 0
	}
	g.killTagged(k.tag())
	k.lastExit = exitReason
	k.scheduleStart(now, protocol.RestartDelay(k.failures, rand.Float64()), protocol.Backoff)
	k.failures++
}

func (k *daemonRunner) scheduleStart(now clock.Reading, delay time.Duration, s protocol.State) {
	k.closePidfd()
	k.pid = 0
	k.until = now.Boot + delay
	k.setState(s)
}

func (k *daemonRunner) closePidfd() {
	if k.pidfd >= 0 {
		unix.Close(k.pidfd)
		k.pidfd = -1
	}
}

// stop sends the stop signal to the daemon's process group or, for a process adopted from a pidfile, to that process.
func (k *daemonRunner) stop(g *guardianProcess, now clock.Reading) {
	k.killAt = now.Boot + k.spec.StopGrace
	k.stoppedAt = now.Boot
	k.external.Refresh() // the workers cannot be found by descent once their master has exited
	if k.usesPidfile() && k.state == protocol.Starting {
		k.adoptFromPidfile(g) // prefer signaling the daemon to signaling its launcher
	}
	switch {
	case k.pidfd >= 0:
		unix.PidfdSendSignal(k.pidfd, k.spec.StopSignal, nil, 0) // the process may have exited
		unix.PidfdSendSignal(k.pidfd, unix.SIGCONT, nil, 0)      // the process may have exited
	case k.pid != 0:
		g.closeBarrier(k.child)
		signalGroup(k.pid, k.spec.StopSignal)
		signalGroup(k.pid, unix.SIGCONT)
	default:
		k.stoppedAt = 0
		k.setState(protocol.Stopped)
		return
	}
	k.setState(protocol.Stopping)
}

// stepStopping kills the daemon once its grace period has expired.
func (k *daemonRunner) stepStopping(g *guardianProcess, now clock.Reading) {
	if k.pidfd >= 0 && proc.IsReadable(k.pidfd) {
		k.onDaemonExit(g, now, "")
	}
	if k.pid == 0 || now.Boot < k.killAt {
		return
	}
	g.killTagged(k.tag())
	k.reportKilled(g, now)
	k.killAt = now.Boot + killRetryInterval
	if k.pidfd >= 0 {
		unix.PidfdSendSignal(k.pidfd, unix.SIGKILL, nil, 0) // the process may have exited
		return
	}
	signalGroup(k.pid, unix.SIGKILL)
}

// killRemaining kills the processes that have outlived the daemon's main process in a stop.
func (k *daemonRunner) killRemaining(g *guardianProcess, now clock.Reading) {
	if k.stoppedAt != 0 && g.killTagged(k.tag()) > 0 {
		k.reportKilled(g, now)
	}
	k.stoppedAt = 0
}

// reportKilled reports the first SIGKILL of a stop to the node.
func (k *daemonRunner) reportKilled(g *guardianProcess, now clock.Reading) {
	if k.stoppedAt != 0 && !g.eof {
		g.out.push(&protocol.Message{Kind: protocol.KindKilled, DaemonIndex: k.index, Grace: now.Boot - k.stoppedAt})
	}
	k.stoppedAt = 0
}

// nextWakeup returns the time until step has work to do.
func (k *daemonRunner) nextWakeup(g *guardianProcess, now clock.Reading) time.Duration {
	if k.restartRequested {
		return 0
	}
	switch k.state {
	case protocol.Backoff, protocol.Waiting:
		if !g.deadline.MayStart(now) {
			return time.Hour // the next renewal wakes the event loop
		}
		return max(k.until-now.Boot, g.untilNextFork(now))
	case protocol.Stopping, protocol.Stopped:
		if k.pid == 0 {
			return pidfilePollInterval // the remaining processes may not be children of the guardian
		}
		return k.killAt - now.Boot
	case protocol.Starting:
		if k.usesPidfile() {
			return min(k.nextPoll, k.until) - now.Boot
		}
	case protocol.Running:
		if !k.external.IsEmpty() {
			return k.nextPoll - now.Boot
		}
	}
	return time.Hour
}

// killTagged sends SIGKILL to the live processes of one daemon, hook or job, and returns their number.
func (g *guardianProcess) killTagged(tag string) int { return g.signalTagged(tag, unix.SIGKILL) }

// signalTagged sends sig to the live processes of one daemon, hook or job, and returns their number. It selects
// processes by inherited tag, by session, and by descent from a process selected either way. Signal 0 only counts them.
func (g *guardianProcess) signalTagged(tag string, sig unix.Signal) int {
	var sessions []int
	count := 0
	for _, k := range g.daemons {
		if k.tag() == tag {
			sessions = k.sessions
			count = k.external.Signal(sig)
		}
	}
	for _, e := range g.jobs {
		if e.child != nil && e.tag() == tag {
			sessions = []int{e.child.pid}
		}
	}
	matched := map[int]bool{}
	for _, p := range proc.Descendants(g.self) { // parents come first
		if !matched[p.PPID] && !slices.Contains(sessions, p.Session) && !p.HasTag(g.assignment.Token, tag, nil) {
			continue
		}
		matched[p.PID] = true
		if !p.IsZombie() {
			count++
			p.Signal(sig) // the process may have exited
		}
	}
	return count
}
