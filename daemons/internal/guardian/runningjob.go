package guardian

import (
	"fmt"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/daemons/deadline"
	"github.com/cohortd/cohort/daemons/internal/protocol"
	"github.com/cohortd/cohort/internal/sys/clock"
)

const (
	// outputDrainTimeout is how long the guardian waits for EOF on an exited job's output pipes, which another process
	// may still hold open.
	outputDrainTimeout = time.Second
)

// runningJob is the guardian's state for one job. Like a daemon, a job starts only after the lord hooks. Like a hook,
// it runs outside the daemons' PID namespace, because jobs often signal other processes on the machine.
type runningJob struct {
	id  uint64
	job protocol.Job

	child        *childProcess // nil until the job is started
	pipes        []*outputPipe
	tail         []string
	startedAt    time.Duration // on CLOCK_BOOTTIME
	duration     time.Duration
	killAt       time.Duration // when to send the next SIGKILL during a stop, on CLOCK_BOOTTIME
	lingerUntil  time.Duration // on CLOCK_BOOTTIME; 0 unless the remaining processes may finish
	status       unix.WaitStatus
	exited       bool // the job's main process has exited
	stopping     bool
	timedOut     bool
	scannedEmpty bool // the last scan found no process of the job
	reported     bool // the result is queued for the node, and no process is left
}

func (e *runningJob) tag() string { return fmt.Sprintf("%s/%x", hookTag, e.id) }

// stepJobs advances all jobs. A guardian that was started for a single job shuts down when that job is done.
func (g *guardianProcess) stepJobs(now clock.Reading) {
	if len(g.jobs) == 0 {
		return
	}
	for _, e := range g.jobs { // spawn reads the control socket, so g.jobs may grow during the loop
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
		e.startedAt = now.Boot // the timeout starts only after exec
	case e.job.Timeout > 0 && now.Boot >= e.startedAt+e.job.Timeout:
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
		e.reportResult(g, protocol.JobResult{Code: -1}, errText)
		return
	case !g.mayStartJobs(now):
		return
	}
	before := len(g.pipes)
	l, err := g.spawn(e.job.Command, protocol.ProcAttr{Env: e.job.Env}, e.tag(), e.job.Name, false)
	if err != nil {
		e.reportResult(g, protocol.JobResult{Code: -1}, "failed to start: "+err.Error())
		return
	}
	e.child = l
	e.startedAt = now.Boot
	e.pipes = slices.Clone(g.pipes[before:])
	for _, t := range e.pipes {
		t.tail = &e.tail
	}
}

// mayStartJobs reports whether the lord hooks have finished and enough of the lease is left to start a job.
func (g *guardianProcess) mayStartJobs(now clock.Reading) bool {
	return g.phase == phaseRunning && g.deadline.MayStart(now)
}

// stop sends SIGTERM to the job's process group. step kills what is left after the stop grace.
func (e *runningJob) stop(g *guardianProcess, now clock.Reading) {
	if e.stopping {
		return
	}
	e.stopping = true
	e.killAt = now.Boot + g.assignment.Spec.Timing.StopGrace
	if e.isRunning() {
		g.closeBarrier(e.child)
		signalGroup(e.child.pid, unix.SIGTERM)
		signalGroup(e.child.pid, unix.SIGCONT)
	}
}

func (e *runningJob) isRunning() bool { return e.child != nil && !e.exited }

// onChildExit records the wait status if pid is the job's main process.
func (e *runningJob) onChildExit(g *guardianProcess, pid int, ws unix.WaitStatus) {
	if !e.isRunning() || e.child.pid != pid {
		return
	}
	g.readBarriers() // read any error that the exec helper reported before it exited
	g.closeBarrier(e.child)
	if e.child.execError == execTooLate && !e.stopping {
		e.child = nil // too little lease was left; retry after the next renewal
		return
	}
	e.exited = true
	e.status = ws
	e.duration = g.clock.Now().Boot - e.startedAt

	wait := lingerTime(ws, e.job.Linger)
	if e.job.Timeout > 0 {
		wait = min(wait, e.job.Timeout-e.duration)
	}
	if wait > 0 && !e.stopping {
		e.lingerUntil = e.startedAt + e.duration + wait
	}
}

// finish lingers, kills the processes that the job left behind, drains its output and reports the result to the node.
// It requires two empty scans, because a process has no readable environment, and thus no tag, for a moment during exec.
func (e *runningJob) finish(g *guardianProcess, now clock.Reading) {
	var left int
	if now.Boot < e.lingerUntil && !e.stopping {
		left = g.signalTagged(e.tag(), 0)
	} else {
		left = g.killTagged(e.tag())
		if left > 0 && e.lingerUntil != 0 {
			g.sendLog(e.job.Name, "killed processes that outlived the command; it must stay in the foreground", true)
		}
		e.lingerUntil = 0
	}
	if left > 0 || (!e.scannedEmpty && !g.childless) {
		e.scannedEmpty = left == 0
		return
	}
	g.readOutput()
	open := slices.ContainsFunc(e.pipes, func(t *outputPipe) bool { return t.fd >= 0 })
	if open && g.phase < phaseStopping && now.Boot < e.startedAt+e.duration+outputDrainTimeout {
		return
	}
	o := protocol.JobResult{Code: -1, TimedOut: e.timedOut}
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

func (e *runningJob) reportResult(g *guardianProcess, o protocol.JobResult, errText string) {
	e.reported = true
	o.Duration = e.duration
	o.Tail = e.tail
	g.out.push(&protocol.Message{Kind: protocol.KindJobExited, JobID: e.id, Source: e.job.Name, Text: errText, JobResult: o})
}

// nextWakeup returns the time until step has work to do.
func (e *runningJob) nextWakeup(g *guardianProcess, now clock.Reading) time.Duration {
	switch {
	case e.lingerUntil != 0 && !e.scannedEmpty:
		return lingerPollInterval
	case e.exited:
		return killRetryInterval
	case e.child == nil && g.mayStartJobs(now):
		return 0
	case e.child == nil: // a renewal or the exit of a hook wakes the event loop
	case e.stopping:
		return e.killAt - now.Boot
	case e.job.Timeout > 0 && e.child.execFinished():
		return e.startedAt + e.job.Timeout - now.Boot
	}
	return time.Hour
}
