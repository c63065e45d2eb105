package guardian

import (
	"fmt"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/daemons/deadline"
	"github.com/cohortd/cohort/daemons/internal/protocol"
	"github.com/cohortd/cohort/internal/clock"
)

const (
	// outputDrainTimeout is how long a job that has ended is waited for whose output somebody else still holds.
	outputDrainTimeout = time.Second
)

// runningJob is a job inside its guardian. Like hooks it is outside of the daemons' pid namespace, since it is there to signal
// what runs on the machine; and like daemons it waits for the lord hooks.
type runningJob struct {
	id  uint64
	job protocol.Job

	child        *childProcess // nil: not started yet
	pipes        []*outputPipe
	tail         []string
	startedAt    time.Duration // boot time
	duration     time.Duration
	killAt       time.Duration // boot time of the next SIGKILL, when it is being stopped
	status       unix.WaitStatus
	exited       bool // its own process
	stopping     bool
	timedOut     bool
	scannedEmpty bool // nothing of it was left when it was looked for
	reported     bool // the node knows, and nothing of it is left
}

func (e *runningJob) tag() string { return fmt.Sprintf("%s/%x", hookTag, e.id) }

// stepJobs goes on with all jobs. A guardian that was started for one alone ends with it.
func (g *guardianProcess) stepJobs(now clock.Reading) {
	if len(g.jobs) == 0 {
		return
	}
	for _, e := range g.jobs { // to start one reads the channel, so there may be more afterwards
		e.step(g, now)
	}
	g.jobs = slices.DeleteFunc(g.jobs, func(e *runningJob) bool { return e.reported })
	if len(g.jobs) == 0 && len(g.daemons) == 0 && g.assignment.Spec.Legion == "" {
		g.beginShutdown(deadline.Stop, 0)
	}
}

func (e *runningJob) step(g *guardianProcess, now clock.Reading) {
	switch {
	case e.exited:
		e.finish(g, now)
	case e.child == nil:
		e.start(g, now)
	case e.stopping && now.Boot >= e.killAt:
		g.killTagged(e.tag())
		signalGroup(e.child.pid, unix.SIGKILL)
		e.killAt = now.Boot + killRetryInterval
	case e.stopping:
	case !e.child.execFinished():
		e.startedAt = now.Boot // it is on its way to its program
	case e.job.Limit > 0 && now.Boot >= e.startedAt+e.job.Limit:
		e.timedOut = true
		e.stop(g, now)
	}
}

func (e *runningJob) start(g *guardianProcess, now clock.Reading) {
	switch {
	case e.stopping || g.phase >= phaseStopping:
		errText := protocol.JobInterrupted
		if g.assignment.Spec.Legion != "" {
			errText = protocol.JobNotStarted
		}
		e.reportResult(g, protocol.Outcome{Code: -1}, errText)
		return
	case !g.mayStartJobs(now):
		return
	}
	before := len(g.pipes)
	l, err := g.spawn(e.job.Command, protocol.Manner{Env: e.job.Env}, e.tag(), e.job.Name, false)
	if err != nil {
		e.reportResult(g, protocol.Outcome{Code: -1}, "cannot be started: "+err.Error())
		return
	}
	e.child, e.startedAt, e.pipes = l, now.Boot, slices.Clone(g.pipes[before:])
	for _, t := range e.pipes {
		t.tail = &e.tail
	}
}

// mayStartJobs says whether jobs may be started.
func (g *guardianProcess) mayStartJobs(now clock.Reading) bool {
	return g.phase == phaseRunning && g.deadline.MayStart(now)
}

// stop asks it to end. What is left after the grace is killed.
func (e *runningJob) stop(g *guardianProcess, now clock.Reading) {
	if e.stopping {
		return
	}
	e.stopping, e.killAt = true, now.Boot+g.assignment.Spec.Timing.StopGrace
	if e.isRunning() {
		g.closeBarrier(e.child)
		signalGroup(e.child.pid, unix.SIGTERM)
		signalGroup(e.child.pid, unix.SIGCONT)
	}
}

func (e *runningJob) isRunning() bool { return e.child != nil && !e.exited }

// onChildExit takes note of a child's end.
func (e *runningJob) onChildExit(g *guardianProcess, pid int, ws unix.WaitStatus) {
	if !e.isRunning() || e.child.pid != pid {
		return
	}
	g.readBarriers() // what the stage told came before its end
	g.closeBarrier(e.child)
	if e.child.execError == execTooLate && !e.stopping {
		e.child = nil // the lease was too short just then; the next renewal lets it start
		return
	}
	e.exited, e.status, e.duration = true, ws, g.clock.Now().Boot-e.startedAt
}

// finish ends what the job has left behind, takes the rest of its output and tells the node. It looks twice: a process that
// becomes another program has no environment for a moment, and so no mark.
func (e *runningJob) finish(g *guardianProcess, now clock.Reading) {
	if left := g.killTagged(e.tag()); left > 0 || !e.scannedEmpty && !g.childless {
		e.scannedEmpty = left == 0
		return
	}
	g.readOutput()
	open := slices.ContainsFunc(e.pipes, func(t *outputPipe) bool { return t.fd >= 0 })
	if open && g.phase < phaseStopping && now.Boot < e.startedAt+e.duration+outputDrainTimeout {
		return
	}
	o := protocol.Outcome{Code: -1, Limited: e.timedOut}
	errText := e.child.execError
	switch {
	case errText != "":
	case e.status.Exited():
		o.Code = e.status.ExitStatus()
	default:
		o.Signal = e.status.Signal()
	}
	if e.stopping && !e.timedOut {
		errText = protocol.JobInterrupted
	}
	e.reportResult(g, o, errText)
}

func (e *runningJob) reportResult(g *guardianProcess, o protocol.Outcome, errText string) {
	e.reported = true
	o.Took, o.Tail = e.duration, e.tail
	g.out.push(&protocol.Message{Kind: protocol.KindJobExited, JobID: e.id, Source: e.job.Name, Text: errText, JobResult: o})
}

// nextWakeup is the time until step has something to do.
func (e *runningJob) nextWakeup(g *guardianProcess, now clock.Reading) time.Duration {
	switch {
	case e.exited:
		return killRetryInterval
	case e.child == nil && g.mayStartJobs(now):
		return 0
	case e.child == nil: // a renewal or the end of a hook wakes us
	case e.stopping:
		return e.killAt - now.Boot
	case e.job.Limit > 0 && e.child.execFinished():
		return e.startedAt + e.job.Limit - now.Boot
	}
	return time.Hour
}
