package guardian

import (
	"slices"
	"time"

	"github.com/cohortd/cohort/daemons/internal/proc"
	"github.com/cohortd/cohort/daemons/internal/protocol"
	"github.com/cohortd/cohort/internal/sys/clock"
)

// backgroundWork is the set of processes that remain in a job's POSIX session after its main process has exited, such
// as those that a shell starts with &. It excludes agents such as ssh-agent, which call setsid and never finish.
type backgroundWork struct {
	session   int
	timeoutAt time.Duration // on CLOCK_BOOTTIME
	member    proc.Process  // from the last scan; no scan is needed while it remains

	names    []string      // as last sent to the node
	reportAt time.Duration // when to read the names again, on CLOCK_BOOTTIME
}

// backgroundReportInterval is how often the names of background work are read. They change with each fork, exec and exit.
const backgroundReportInterval = time.Second

// findBackgroundWork returns the work with which the job continues after its main process has exited, or nil.
func (j *runningJob) findBackgroundWork(g *guardianProcess) *backgroundWork {
	if j.job.BackgroundTimeout <= 0 || j.stopping.begun || j.status.ExitStatus() != 0 {
		return nil
	}

	work := &backgroundWork{session: j.child.pid, timeoutAt: g.clock.Now().Boot + j.job.BackgroundTimeout}
	if j.job.Timeout > 0 {
		work.timeoutAt = j.startedAt + j.job.Timeout
	}
	if !work.remains(g) {
		return nil
	}
	return work
}

// endBackground records the end of the job's background work, and notifies the node.
func (j *runningJob) endBackground(g *guardianProcess) {
	j.background = nil
	g.out.push(&protocol.Message{Kind: protocol.KindJobBackground, JobID: j.id})
}

// reportBackground sends the names of the job's remaining processes to the node, if they have changed.
func (j *runningJob) reportBackground(g *guardianProcess, now clock.Reading) {
	w := j.background
	isBacklogged := w.names != nil && len(g.out.buf) > 0 // updates must not accumulate while the node is paused
	if now.Boot < w.reportAt || isBacklogged {
		return
	}
	w.reportAt = now.Boot + backgroundReportInterval

	names := proc.Names(w.scan(g))
	if len(names) > 0 && !slices.Equal(names, w.names) {
		w.names = names
		g.out.push(&protocol.Message{Kind: protocol.KindJobBackground, JobID: j.id, Background: names})
	}
}

// stepBackground reports the job's background work, and enforces its timeout.
func (j *runningJob) stepBackground(g *guardianProcess, now clock.Reading) {
	j.reportBackground(g, now)
	if !j.stopping.begun && now.Boot >= j.background.timeoutAt {
		j.overdue = proc.Names(j.background.scan(g))
		j.timedOut = true
		j.stop(g)
	}
}

// remains reports whether the session has a live process.
func (w *backgroundWork) remains(g *guardianProcess) bool {
	if p, err := proc.Stat(w.member.PID); err == nil && p.StartTime == w.member.StartTime && w.contains(p) {
		return true
	}

	members := w.scan(g)
	if len(members) == 0 {
		return false
	}
	w.member = members[0]
	return true
}

func (w *backgroundWork) contains(p proc.Process) bool {
	return p.Session == w.session && !p.IsZombie()
}

// scan returns the live processes of the session. It repeats an empty scan, which may have missed a process that was
// being reparented.
func (w *backgroundWork) scan(g *guardianProcess) []proc.Process {
	for range 2 {
		members := slices.DeleteFunc(proc.Descendants(g.self), func(p proc.Process) bool { return !w.contains(p) })
		if len(members) > 0 {
			return members
		}
	}
	return nil
}
