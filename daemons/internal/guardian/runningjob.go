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
	lingerUntil  time.Duration // on CLOCK_BOOTTIME; 0 unless the remaining processes may finish
	status       unix.WaitStatus
	background   *backgroundWork // nil unless the job continues after its main process
	overdue      []string        // see JobResult.Overdue
	exited       bool            // the job's main process has exited
	stopping     gracefulStop
	timedOut     bool
	scannedEmpty bool // the last scan found no process of the job
	reported     bool // the result is queued for the node, and no process is left
}

func (j *runningJob) tag() string { return fmt.Sprintf("%s/%x", hookTag, j.id) }

// stepJobs advances all jobs. A guardian that was started for a single job shuts down when that job is done.
func (g *guardianProcess) stepJobs(now clock.Reading) {
	if len(g.jobs) == 0 {
		return
	}
	for _, job := range g.jobs { // spawn reads the control socket, so g.jobs may grow during the loop
		job.step(g, now)
	}
	g.jobs = slices.DeleteFunc(g.jobs, func(job *runningJob) bool { return job.reported })
	if len(g.jobs) == 0 && len(g.daemons) == 0 && g.assignment.Spec.Legion == "" {
		g.beginShutdown(deadline.Stop, 0)
	}
}

func (j *runningJob) step(g *guardianProcess, now clock.Reading) {
	if j.background != nil && !j.background.remains(g) {
		j.endBackground(g)
		j.beginLinger(g)
	}

	if j.child != nil && j.stopping.isPending() {
		j.stopping.step(g, now, j.firstProcess())
		j.duration = g.clock.Now().Boot - j.startedAt
	}

	switch {
	case j.background != nil:
		j.stepBackground(g, now)
	case j.child == nil:
		j.start(g, now)
	case j.stopping.isPending():
	case j.exited:
		j.finish(g, now)
	case !j.child.execFinished():
		j.startedAt = now.Boot // the timeout starts only after exec
	case j.job.Timeout > 0 && now.Boot >= j.startedAt+j.job.Timeout:
		j.timedOut = true
		j.stop(g)
	}
}

func (j *runningJob) start(g *guardianProcess, now clock.Reading) {
	switch {
	case j.stopping.begun || g.phase >= phaseStopping:
		errText := protocol.JobInterrupted
		if g.assignment.Spec.Legion != "" {
			errText = protocol.JobNotStarted
		}
		j.reportResult(g, protocol.JobResult{Code: -1}, errText)
		return
	case !g.mayStartJobs(now):
		return
	}

	attr := j.job.ProcAttr
	attr.Env = mergeEnv(attr.Env, j.job.Env)
	base := g.baseDir(false)
	base.Required = j.job.RequireWorkDir
	before := len(g.pipes)
	process, err := g.spawn(j.job.Command, base, attr, j.tag(), j.job.Name, false)
	if err != nil {
		j.reportResult(g, protocol.JobResult{Code: -1}, "failed to start: "+err.Error())
		return
	}

	j.child = process
	j.startedAt = now.Boot
	j.pipes = slices.Clone(g.pipes[before:])
	for _, pipe := range j.pipes {
		pipe.tail = &j.tail
	}
}

// mayStartJobs reports whether the lord hooks have finished and enough of the lease is left to start a job.
func (g *guardianProcess) mayStartJobs(now clock.Reading) bool {
	return g.phase == phaseRunning && g.deadline.MayStart(now)
}

// stop begins the stop of the job, unless it has begun.
func (j *runningJob) stop(g *guardianProcess) {
	if j.stopping.begun {
		return
	}
	g.rememberProcesses(j.tag())
	g.closeBarrier(j.child)
	j.stopping.begin(g, j.tag(), j.firstProcess(), unix.SIGTERM, g.assignment.Spec.Timing.StopGrace)
}

func (j *runningJob) firstProcess() firstProcess {
	if j.child == nil {
		return firstProcess{}
	}
	return firstProcess{pid: j.child.pid, running: !j.exited}
}

// onChildExit records the wait status if pid is the job's main process.
func (j *runningJob) onChildExit(g *guardianProcess, pid int, ws unix.WaitStatus) {
	if j.child == nil || j.exited || j.child.pid != pid {
		return
	}
	g.readBarriers() // read any error that the exec helper reported before it exited
	g.closeBarrier(j.child)
	if j.child.execError == execTooLate && !j.stopping.begun {
		j.child = nil // too little lease was left; retry after the next renewal
		return
	}
	j.exited = true
	j.status = ws

	if work := j.findBackgroundWork(g); work != nil {
		j.background = work
		return
	}
	j.beginLinger(g)
}

// beginLinger records the job's duration, and decides how long its remaining processes may run.
func (j *runningJob) beginLinger(g *guardianProcess) {
	j.duration = g.clock.Now().Boot - j.startedAt

	wait := lingerTime(j.status, j.job.Linger)
	if j.job.Timeout > 0 {
		wait = min(wait, j.job.Timeout-j.duration)
	}
	if wait > 0 && !j.stopping.begun {
		j.lingerUntil = j.startedAt + j.duration + wait
	}
}

// finish lingers, kills the processes that the job left behind, drains its output and reports the result to the node.
// It requires two empty scans, because a process has no readable environment, and thus no tag, for a moment during exec.
func (j *runningJob) finish(g *guardianProcess, now clock.Reading) {
	var left int
	if now.Boot < j.lingerUntil && !j.stopping.begun {
		left = len(g.taggedProcesses(j.tag()))
	} else {
		left = g.killTagged(j.tag())
		if left > 0 && j.lingerUntil != 0 {
			g.sendLog(j.job.Name, "killed processes that outlived the command; it must stay in the foreground", true)
		}
		j.lingerUntil = 0
	}

	if left > 0 || (!j.scannedEmpty && !g.childless) {
		j.scannedEmpty = left == 0
		return
	}

	g.drainOutput(j.pipes)
	open := slices.ContainsFunc(j.pipes, func(pipe *outputPipe) bool { return !pipe.ended })
	if open && g.phase < phaseStopping && now.Boot < j.startedAt+j.duration+outputDrainTimeout {
		return
	}

	g.logUntagged(j.job.Name)

	result := protocol.JobResult{Code: -1, TimedOut: j.timedOut, Overdue: j.overdue}
	errText := j.child.execError
	switch {
	case errText != "":
	case j.status.Exited():
		result.Code = j.status.ExitStatus()
	default:
		result.Signal = j.status.Signal()
	}

	if j.stopping.begun && !j.timedOut {
		errText = protocol.JobInterrupted
	}
	j.reportResult(g, result, errText)
}

func (j *runningJob) reportResult(g *guardianProcess, result protocol.JobResult, errText string) {
	j.reported = true
	result.Duration = j.duration
	result.Tail = j.tail
	g.out.push(&protocol.Message{Kind: protocol.KindJobExited, JobID: j.id, Source: j.job.Name, Text: errText, JobResult: result})
}

// nextWakeup returns the time until step has work to do.
func (j *runningJob) nextWakeup(g *guardianProcess, now clock.Reading) time.Duration {
	switch {
	case j.child != nil && j.stopping.isPending():
		return j.stopping.nextWakeup(g, now)
	case j.background != nil, j.lingerUntil != 0 && !j.scannedEmpty:
		return lingerPollInterval
	case j.exited:
		return killRetryInterval
	case j.child == nil && g.mayStartJobs(now):
		return 0
	case j.child == nil: // a renewal or the exit of a hook wakes the event loop
	case j.job.Timeout > 0 && j.child.execFinished():
		return j.startedAt + j.job.Timeout - now.Boot
	}
	return time.Hour
}
