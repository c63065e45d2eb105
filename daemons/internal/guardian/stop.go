package guardian

import (
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/daemons/internal/proc"
	"github.com/cohortd/cohort/internal/sys/clock"
)

// maxStopPollInterval is the longest delay before a stop notices that a process has exited or has become an orphan.
const maxStopPollInterval = 100 * time.Millisecond

// lastChance is how long before SIGKILL the rest of a process group receives SIGTERM, in case its master has not stopped it.
const lastChance = 3 * time.Second

// gracefulStop is the stop of one program: a daemon, a job, a lord hook or the foreground program.
//
// The first process of a program is often a shell or another wrapper, which exits as soon as it is signaled, while the
// process that does the work needs time to clean up. Many programs also skip their cleanup if they receive a second
// signal. The workers of a master, such as those of Celery, abort their tasks on a SIGTERM that the master would have
// withheld. Every stop therefore has the same steps:
//
//  1. SIGTERM goes once to the first process, and through shells to their children; see [proc.Masters]. Any other stop
//     signal goes to the whole process group, and so does SIGTERM if the grace period is at most lastChance. The
//     foreground program, and a process that a pidfile names, are signaled alone.
//  2. After the first process has exited, each process whose parent has exited receives one SIGTERM, unless it has had a
//     signal. A process whose parent is alive receives none, because the parent may forward its own.
//  3. lastChance before SIGKILL, the processes that were in the group at step 1 receive SIGTERM, unless they have had a
//     signal. Those that the cleanup has started since receive none.
//  4. The program has stopped when all its processes have exited. Those that remain after the grace period are killed.
//
// In steps 1 and 2, the signal of a process that reads another's pipe is postponed; see pipeline.go.
//
// The lease does not depend on these steps: stepStopping and the enforcer kill all descendants at their own times.
//
// The zero value is a stop that has not begun.
type gracefulStop struct {
	tag      string        // of the program
	begunAt  time.Duration // this and killAt are CLOCK_BOOTTIME readings
	killAt   time.Duration
	signaled map[int]bool // the PIDs of the processes that have had a signal
	group    int          // the process group of the first process
	members  []int        // of that group at step 1; nil unless step 3 is pending

	readers        map[int]*postponedSignal // by PID
	nextReaderPoll time.Duration            // on CLOCK_BOOTTIME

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

	hasTime := s.killTime(g)-s.begunAt > lastChance
	if first.signalAlone == nil && sig == unix.SIGTERM && hasTime {
		s.beginWithMasters(g, first)
		return
	}

	switch {
	case first.signalAlone == nil:
		s.signalWholeGroup(g, first, sig)
	case first.running:
		first.signal(sig)
		first.signal(unix.SIGCONT) // a paused process must be able to act on the signal
	}
}

// signalWholeGroup sends sig to the process group of the first process.
func (s *gracefulStop) signalWholeGroup(g *guardianProcess, first firstProcess, sig unix.Signal) {
	members := g.groupMembers(first.pid)
	if len(members) == 0 && !first.running {
		return // the kernel may reuse the ID of an empty group
	}

	s.postponeReaders(g, members, sig)
	if len(s.readers) > 0 {
		s.sendOnce(members, sig)
	} else {
		// A signal to the group also reaches a command that a shell is starting at this moment.
		s.recordGroup(g, first.pid, sig)
		first.signal(sig)
	}
	first.signal(unix.SIGCONT) // a paused process must be able to act on the signal
}

// beginWithMasters sends SIGTERM to the masters behind the first process, and spares the rest of its group.
func (s *gracefulStop) beginWithMasters(g *guardianProcess, first firstProcess) {
	s.group = first.pid
	s.members = g.groupMembers(s.group)
	if !first.running {
		return // the members are orphans or their descendants, and step signals them
	}

	masters, wrappers := proc.Masters(first.pid)
	isSpared := func(pid int) bool { return !slices.Contains(masters, pid) }
	if len(wrappers) == 0 && !slices.ContainsFunc(s.members, isSpared) {
		s.signalWholeGroup(g, first, unix.SIGTERM)
		return
	}

	s.terminateMasters(g, masters, wrappers)
	first.signal(unix.SIGCONT) // a master may wait for a paused worker
}

// terminateMasters sends SIGTERM to a result of [proc.Masters]. The wrappers get no signal later either.
func (s *gracefulStop) terminateMasters(g *guardianProcess, masters, wrappers []int) {
	if len(wrappers) > 0 {
		// su removes the tags and starts a session, so only a scan before it exits can attribute its command to the program.
		g.stoppingProcesses(s.tag, g.clock.Now())
	}
	for _, pid := range wrappers {
		s.markSignaled(pid)
	}
	s.postponeReaders(g, masters, unix.SIGTERM)
	s.sendOnce(masters, unix.SIGTERM)
}

// sendOnce sends sig to each of the processes that has had no signal.
func (s *gracefulStop) sendOnce(pids []int, sig unix.Signal) {
	for _, pid := range pids {
		if !s.signaled[pid] {
			s.send(pid, sig)
		}
	}
}

// send sends sig to a process. The caller must just have found it, so that its PID is not reused. Unlike signalEach, it reads no
// file that a process can block.
func (s *gracefulStop) send(pid int, sig unix.Signal) {
	s.record(pid, sig)
	unix.Kill(pid, sig)          // the process may have exited
	unix.Kill(pid, unix.SIGCONT) // the process may have exited
}

// groupMembers returns the PIDs of the guardian's descendants that are in a process group.
func (g *guardianProcess) groupMembers(group int) (members []int) {
	for _, reaper := range g.reapers() {
		members = append(members, proc.GroupMembers(reaper, group)...)
	}
	return members
}

// recordGroup records that the members of a process group have had sig. It is called before the signal is sent, because a
// handler may start new processes, or ignore further signals while it cleans up.
func (s *gracefulStop) recordGroup(g *guardianProcess, group int, sig unix.Signal) {
	for _, pid := range g.groupMembers(group) {
		s.record(pid, sig)
	}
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
func (s *gracefulStop) signalEach(g *guardianProcess, processes []proc.Process, sig unix.Signal) {
	s.postponeReaders(g, pidsOf(processes), sig)
	for _, p := range processes {
		if s.isPostponed(p.PID) {
			continue
		}
		s.record(p.PID, sig)
		p.Signal(sig)          // the process may have exited
		p.Signal(unix.SIGCONT) // the process may have exited
	}
}

func pidsOf(processes []proc.Process) (pids []int) {
	for _, p := range processes {
		pids = append(pids, p.PID)
	}
	return pids
}

// step advances a pending stop.
func (s *gracefulStop) step(g *guardianProcess, now clock.Reading, first firstProcess) {
	if !s.isPending() {
		return
	}

	if s.members != nil && now.Boot >= s.killTime(g)-lastChance {
		isNew := func(pid int) bool { return !slices.Contains(s.members, pid) }
		s.sendOnce(slices.DeleteFunc(g.groupMembers(s.group), isNew), unix.SIGTERM)
		s.members = nil
	}
	s.stepReaders(g, now)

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
		s.forgetReaders()
	case overdue:
		s.killed = true
		g.kill(processes)
	default:
		s.terminateOrphans(g, processes)
	}
}

// terminateOrphans sends SIGTERM to each of a program's processes whose parent has exited, unless it has had a signal.
// An orphan that step 1 has spared is treated like the first process, because it may be a shell behind another wrapper.
func (s *gracefulStop) terminateOrphans(g *guardianProcess, processes []proc.Process) {
	isAlive := map[int]bool{}
	for _, p := range processes {
		isAlive[p.PID] = true
	}

	orphans := slices.DeleteFunc(processes, func(p proc.Process) bool { return isAlive[p.PPID] })
	s.postponeReaders(g, pidsOf(orphans), unix.SIGTERM)
	for _, p := range orphans {
		if s.signaled[p.PID] {
			continue
		}

		if slices.Contains(s.members, p.PID) {
			masters, wrappers := proc.Masters(p.PID)
			s.terminateMasters(g, masters, wrappers)
		} else {
			s.signalEach(g, []proc.Process{p}, unix.SIGTERM)
		}
		s.markSignaled(p.PID) // even if it ignores SIGTERM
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
	if s.members != nil {
		next -= lastChance
	}
	if s.polling {
		elapsed := now.Boot - s.begunAt
		next = min(next, elapsed/20, maxStopPollInterval)
	}
	if len(s.readers) > 0 {
		next = min(next, s.nextReaderPoll-now.Boot)
	}
	return max(next, killRetryInterval)
}
