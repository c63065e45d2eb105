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
	"github.com/cohortd/cohort/internal/clock"
)

// hookTag marks what hooks start, and with more behind it what a job does; daemons are marked by their place in the charge.
const hookTag = "/hook"

// pidfilePollInterval is how often a pidfile is read while its program is on its way into the background.
const pidfilePollInterval = 20 * time.Millisecond

// daemonRunner keeps one daemon running inside the guardian.
type daemonRunner struct {
	index int
	spec  protocol.Daemon
	state protocol.State

	child    *childProcess // the last start, as long as its process lives
	pid      int           // the process that is the daemon; for smart ones the launcher until the pidfile names another
	pidfd    int           // of an adopted process; its end may be somebody else's to reap
	sessions []int         // that the last start opened, and those of all that was adopted since: workers outlive their master
	isolated bool          // the last start was into a pid namespace

	startedAt time.Duration // boot time of the last start
	until     time.Duration // boot time: of the next start, or the end of the wait for a pidfile
	nextPoll  time.Duration // boot time of the next look at the pidfile
	killAt    time.Duration // boot time of SIGKILL when stopping
	failures  int
	starts    int
	lastExit  string
	changed   bool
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
	k.state, k.changed = s, true
}

func (k *daemonRunner) report() protocol.DaemonReport {
	return protocol.DaemonReport{State: k.state, PID: k.pid, Restarts: max(k.starts-1, 0), LastExit: k.lastExit, Isolated: k.isolated && k.pid != 0}
}

// step does what is due while the guardian serves.
func (k *daemonRunner) step(g *guardianProcess, now clock.Reading) {
	switch k.state {
	case protocol.Waiting, protocol.Backoff:
		if now.Boot >= k.until && g.deadline.MayStart(now) {
			k.start(g, now)
		}
	case protocol.Starting:
		k.stepStarting(g, now)
	case protocol.Running:
		if k.pidfd >= 0 && proc.IsReadable(k.pidfd) {
			k.onDaemonExit(g, now, "")
		}
	}
}

// start starts the program, unless the last one or something of it still lives: that is ended first.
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
	if k.usesPidfile() && !k.removeStalePidfile(g) {
		k.backOff(g, now, "pidfile cannot be used")
		return
	}
	l, err := g.spawn(k.spec.Command, k.spec.Manner, k.tag(), k.spec.Name, false)
	if err != nil {
		k.backOff(g, now, err.Error())
		return
	}
	k.starts++
	k.child, k.pid, k.sessions, k.isolated = l, l.pid, []int{l.pid}, g.namespace.inside
	k.startedAt, k.nextPoll = now.Boot, now.Boot+pidfilePollInterval
	k.until = now.Boot + time.Duration(k.spec.Freq)*time.Second
	k.setState(protocol.Starting)
}

// stepStarting waits for the program to be there: executed, and for a smart one named by its pidfile.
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
		g.sendLog(k.spec.Name, "wrote no pidfile with a pid of its own", true)
		k.backOff(g, now, "no pidfile")
	default:
		k.nextPoll = now.Boot + pidfilePollInterval
	}
}

// adoptFromPidfile takes the process that the pidfile names if it is below this guardian: nobody else's process can be.
func (k *daemonRunner) adoptFromPidfile(g *guardianProcess) bool {
	pid, err := proc.ReadPidfile(k.spec.Pidfile)
	if err != nil || k.child != nil && k.child.pid == pid && !k.child.execFinished() {
		return false
	}
	p, err := proc.Stat(pid)
	if err != nil || p.IsZombie() || !proc.IsDescendant(p, g.self) {
		return false
	}
	fd, err := p.OpenPidfd()
	if err != nil {
		return false
	}
	k.closePidfd()
	k.pid, k.pidfd = pid, fd
	if !slices.Contains(k.sessions, p.Session) {
		k.sessions = append(k.sessions, p.Session)
	}
	k.changed = true
	return true
}

// removeStalePidfile takes a pidfile away that an earlier copy has left. A process that it names and that is not below this
// guardian is a stranger and is never touched.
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
			p.Signal(unix.SIGKILL) //nolint:errcheck // gone already
			return false           // a copy that nothing marks any more; there must not be two
		}
		g.sendLog(k.spec.Name, "stale pidfile names process "+strconv.Itoa(pid)+", which is not ours and is left alone", true)
	}
	if err := proc.RemovePidfile(k.spec.Pidfile, pid); err != nil {
		g.sendLog(k.spec.Name, err.Error(), true)
		return false
	}
	return true
}

// onChildExit takes note of a child's end.
func (k *daemonRunner) onChildExit(g *guardianProcess, pid int, ws unix.WaitStatus) {
	launched := k.child != nil && k.child.pid == pid
	failed := ""
	if launched {
		g.readBarriers() // what the stage told came before its end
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
		k.scheduleStart(now, 0, protocol.Waiting) // the lease was too short; nobody's fault
	case failed != "":
		k.onDaemonExit(g, now, failed)
	case launched && k.usesPidfile() && k.state == protocol.Starting && ws.Exited() && ws.ExitStatus() == 0:
		k.pid = 0 // it is in the background, and the pidfile will tell where
		k.nextPoll = now.Boot
	default:
		k.onDaemonExit(g, now, formatWaitStatus(ws))
	}
}

// onDaemonExit deals with the end of the process that was the daemon. A smart one may have handed over to another process of its
// own, as programs do that replace their binary.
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
	case k.usesPidfile() && k.state == protocol.Running && k.adoptFromPidfile(g):
		g.sendLog(k.spec.Name, "goes on as process "+strconv.Itoa(k.pid), false)
	default:
		k.backOff(g, now, exitReason)
	}
}

// backOff waits before the next start.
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

// stop sends the stop signal. It reaches the group that a plain daemon leads, and of a smart one the process it named.
func (k *daemonRunner) stop(g *guardianProcess, now clock.Reading) {
	k.killAt = now.Boot + k.spec.StopGrace
	if k.usesPidfile() && k.state == protocol.Starting {
		k.adoptFromPidfile(g) // the signal is for the program rather than for what launched it
	}
	switch {
	case k.pidfd >= 0:
		unix.PidfdSendSignal(k.pidfd, k.spec.StopSignal, nil, 0) //nolint:errcheck // gone already
		unix.PidfdSendSignal(k.pidfd, unix.SIGCONT, nil, 0)      //nolint:errcheck // gone already
	case k.pid != 0:
		g.closeBarrier(k.child)
		signalGroup(k.pid, k.spec.StopSignal)
		signalGroup(k.pid, unix.SIGCONT)
	default:
		k.setState(protocol.Stopped)
		return
	}
	k.setState(protocol.Stopping)
}

// stepStopping kills what did not stop in its own time.
func (k *daemonRunner) stepStopping(g *guardianProcess, now clock.Reading) {
	if k.pidfd >= 0 && proc.IsReadable(k.pidfd) {
		k.onDaemonExit(g, now, "")
	}
	if k.pid == 0 || now.Boot < k.killAt {
		return
	}
	g.killTagged(k.tag())
	k.killAt = now.Boot + killRetryInterval
	if k.pidfd >= 0 {
		unix.PidfdSendSignal(k.pidfd, unix.SIGKILL, nil, 0) //nolint:errcheck // gone already
		return
	}
	signalGroup(k.pid, unix.SIGKILL)
}

// nextWakeup is the time until step has something to do.
func (k *daemonRunner) nextWakeup(g *guardianProcess, now clock.Reading) time.Duration {
	switch k.state {
	case protocol.Backoff, protocol.Waiting:
		if !g.deadline.MayStart(now) {
			return time.Hour // a renewal wakes us
		}
		return k.until - now.Boot
	case protocol.Starting:
		if k.usesPidfile() {
			return min(k.nextPoll, k.until) - now.Boot
		}
	}
	return time.Hour
}

// killTagged kills what one daemon, hook or job has started and that still lives, and counts it: by mark, which is inherited,
// by session, and by descent from either.
func (g *guardianProcess) killTagged(tag string) int {
	var sessions []int
	for _, k := range g.daemons {
		if k.tag() == tag {
			sessions = k.sessions
		}
	}
	for _, e := range g.jobs {
		if e.child != nil && e.tag() == tag {
			sessions = []int{e.child.pid}
		}
	}
	count := 0
	matched := map[int]bool{}
	for _, p := range proc.Descendants(g.self) { // parents come first
		if !matched[p.PPID] && !slices.Contains(sessions, p.Session) && !p.HasTag(g.assignment.Token, tag) {
			continue
		}
		matched[p.PID] = true
		if !p.IsZombie() {
			count++
			p.Signal(unix.SIGKILL) //nolint:errcheck // gone already
		}
	}
	return count
}
