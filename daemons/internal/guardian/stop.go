package guardian

import (
	"time"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/daemons/internal/proc"
	"github.com/cohortd/cohort/internal/sys/clock"
)

// maxStopPollInterval is the longest delay before a stop notices that a process has exited or has become an orphan.
const maxStopPollInterval = 100 * time.Millisecond

// gracefulStop is the stop of one program: a daemon, a job, a lord hook or the foreground program.
//
// The first process of a program is often a shell or another wrapper, which exits as soon as it is signaled, while the
// process that does the work needs time to clean up. Many programs also skip their cleanup if they receive a second
// signal. Every stop therefore has the same steps:
//
//  1. The stop signal goes once to the process group of the first process, or to that process alone.
//  2. After the first process has exited, each process whose parent has exited receives one SIGTERM, unless it has had a
//     signal. A process whose parent is alive receives none, because the parent may forward its own.
//  3. The program has stopped when all its processes have exited. Those that remain after the grace period are killed.
//
// The lease does not depend on these steps: stepStopping and the enforcer kill all descendants at their own times.
//
// The zero value is a stop that has not begun.
type gracefulStop struct {
	tag      string        // of the program
	begunAt  time.Duration // this and killAt are CLOCK_BOOTTIME readings
	killAt   time.Duration
	signaled map[int]bool // the PIDs of the processes that have had a signal

	begun    bool
	polling  bool // the first process has exited, and no event announces the exit of the others
	killed   bool // the grace period has expired while a process was left
	finished bool // all processes have exited
}

// firstProcess describes the process that the guardian has started for a program, or that the program's pidfile names.
// The zero value means that there is none.
type firstProcess struct {
	pid     int
	running bool

	// signalAlone, if it is set, signals only this process. Otherwise signals go to the process group that it leads.
	signalAlone func(unix.Signal)
}

func (f firstProcess) signal(sig unix.Signal) {
	if f.signalAlone != nil {
		f.signalAlone(sig)
		return
	}
	signalGroup(f.pid, sig)
}

// isPending reports whether the stop has begun and has not finished.
func (s *gracefulStop) isPending() bool { return s.begun && !s.finished }

// begin starts the grace period of the program with this tag, and sends the stop signal. A sig of 0 means that the first
// process has already had one. begin does nothing if the stop has begun.
func (s *gracefulStop) begin(g *guardianProcess, tag string, first firstProcess, sig unix.Signal, grace time.Duration) {
	if s.begun {
		return
	}
	s.begun = true
	s.tag = tag
	s.begunAt = g.clock.Now().Boot
	s.killAt = s.begunAt + grace
	s.polling = !first.running

	if first.pid == 0 {
		return
	}

	hasRecipient := first.running
	if first.signalAlone == nil {
		// The kernel may reuse the ID of an empty group, so a group without its leader is signaled only if it has a member.
		hasMember := s.recordGroup(g, first.pid, sig)
		hasRecipient = hasRecipient || hasMember
	}
	if hasRecipient {
		first.signal(sig)
		first.signal(unix.SIGCONT) // a paused process must be able to act on the signal
	}
}

// recordGroup records that the members of a process group have had sig, and reports whether the group has a member. It is
// called before the signal is sent, because a handler may start new processes, or ignore further signals while it cleans up.
func (s *gracefulStop) recordGroup(g *guardianProcess, group int, sig unix.Signal) (hasMember bool) {
	for _, reaper := range g.reapers() {
		for _, pid := range proc.GroupMembers(reaper, group) {
			hasMember = true
			s.record(pid, sig)
		}
	}
	return hasMember
}

// record records that a process has had sig, unless it ignores sig. A shell starts "helper &" with SIGINT and SIGQUIT
// ignored, so such a helper still needs SIGTERM.
func (s *gracefulStop) record(pid int, sig unix.Signal) {
	if !proc.Ignores(pid, sig) {
		s.markSignaled(pid)
	}
}

func (s *gracefulStop) markSignaled(pid int) {
	if s.signaled == nil {
		s.signaled = map[int]bool{}
	}
	s.signaled[pid] = true
}

// signalEach sends sig to each of the processes, whether or not its parent is alive.
func (s *gracefulStop) signalEach(processes []proc.Process, sig unix.Signal) {
	for _, p := range processes {
		s.record(p.PID, sig)
		p.Signal(sig)          // the process may have exited
		p.Signal(unix.SIGCONT) // the process may have exited
	}
}

// step advances a pending stop.
func (s *gracefulStop) step(g *guardianProcess, now clock.Reading, first firstProcess) {
	if !s.isPending() {
		return
	}

	s.polling = !first.running
	overdue := now.Boot >= s.killTime(g)
	if first.running && !overdue {
		return
	}
	if first.running {
		first.signal(unix.SIGKILL) // before the scan, which a process can block
	}

	processes := g.stoppingProcesses(s.tag, now)
	switch {
	case len(processes) == 0 && !first.running:
		s.finished = true
	case overdue:
		s.killed = true
		g.kill(processes)
	default:
		s.terminateOrphans(processes)
	}
}

// terminateOrphans sends SIGTERM to each of a program's processes whose parent has exited, unless it has had a signal.
func (s *gracefulStop) terminateOrphans(processes []proc.Process) {
	isAlive := map[int]bool{}
	for _, p := range processes {
		isAlive[p.PID] = true
	}

	for _, p := range processes {
		if !isAlive[p.PPID] && !s.signaled[p.PID] {
			s.signalEach([]proc.Process{p}, unix.SIGTERM)
			s.markSignaled(p.PID) // even if it ignores SIGTERM
		}
	}
}

// killTime returns when the grace period expires. A shutdown of the guardian can shorten it.
func (s *gracefulStop) killTime(g *guardianProcess) time.Duration {
	if g.phase >= phaseStopping {
		return min(s.killAt, g.killAt)
	}
	return s.killAt
}

// nextWakeup returns the time until step has work to do. A long stop polls less often, because each poll scans /proc.
func (s *gracefulStop) nextWakeup(g *guardianProcess, now clock.Reading) time.Duration {
	if !s.isPending() {
		return time.Hour
	}

	next := s.killTime(g) - now.Boot
	if s.polling {
		elapsed := now.Boot - s.begunAt
		next = min(next, elapsed/20, maxStopPollInterval)
	}
	return max(next, killRetryInterval)
}
