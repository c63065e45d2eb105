// Package cron parses cron schedules, runs jobs when they are due and records their history.
//
// A [Schedule] is an immutable value with pure methods. A [Runner] runs the jobs of one node. [Runner.Run] owns all
// goroutines and returns after every job that it started has exited. It polls the wall clock once per second, so it
// tolerates clock steps and system suspend.
//
// A job without a legion starts at most once per scheduled time on each node, which records that time on disk. A job
// with a legion starts at most once per scheduled time in the whole cluster: the lord claims the run through the
// [Coordinator] and then starts it. If the lord dies between these two steps, that run is skipped.
package cron

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

// RunRequest describes a command that the Runner needs executed.
type RunRequest struct {
	Name, Command, Legion string
	Env                   []string // added to the environment that the node gives to all its commands
	Timeout               time.Duration
}

// RunResult is the result of executing a job's command.
type RunResult struct {
	Code     int // exit code
	Signal   syscall.Signal
	TimedOut bool // the command exceeded its timeout
	Duration time.Duration
	Tail     []string // last lines of output
	Err      error    // the command could not be run
}

// Coordinator reports where this node is lord, and keeps the replicated record of which runs of legion jobs have been
// claimed.
type Coordinator interface {
	// Lordship returns the current epoch and a context that is canceled when this node stops being lord. ok is false if
	// the node is not lord.
	Lordship(legion string) (ctx context.Context, epoch uint64, ok bool)
	// Claim reserves the run scheduled for at on behalf of the lord of epoch. It returns false if the run is already
	// claimed.
	Claim(ctx context.Context, legion string, epoch uint64, job string, at time.Time) (bool, error)
	// Unclaim withdraws the claim of a run that did not start. It may be called even if the claim did not commit.
	Unclaim(legion string, epoch uint64, job string, at time.Time)
	// LastClaim returns the latest claimed time of a job that is not after until, or the zero time if none is known.
	LastClaim(legion, job string, until time.Time) time.Time
}

// Deps holds the dependencies that a Runner needs from the rest of the node.
type Deps struct {
	Node        string
	Run         func(ctx context.Context, o RunRequest) RunResult // returns when all its processes have exited; ctx stops them
	Coordinator Coordinator                                       // may be nil if no job has a legion
	Dir         string                                            // directory for job history; "" disables persistence
	Log         *slog.Logger

	// Inherited returns the number of runs of a job that began before an upgrade or reload and have not exited. It may
	// be nil.
	Inherited func(Job) int
}

// Runner schedules and runs the cron jobs of one node. Create it with New. It is safe for concurrent use.
type Runner struct {
	deps Deps
	wake chan struct{} // capacity 1; signaled when a run finishes
	work sync.WaitGroup

	mu      sync.Mutex
	runCtx  context.Context // the context of Run; nil until Run is called
	stopped bool            // no new runs may start
	jobs    []*jobState
}

// jobState is a Job with its scheduling state and history. Runner.mu guards all fields except saveMu and saveFailed.
type jobState struct {
	saveMu     sync.Mutex  // held while the history is written; acquired before Runner.mu
	saveFailed atomic.Bool // the last write of the history failed
	Job
	last      time.Time // latest scheduled time that was started or skipped
	since     time.Time // replaces last if that is unknown; this node ignores earlier times
	next      time.Time // cached result of Schedule.Next(after)
	after     time.Time
	claiming  bool         // a run is being claimed
	warnedFor time.Time    // scheduled time for which a delay warning was logged
	runs      []*RunRecord // most recent runs, oldest first
	RunCounts
}

// RunCounts counts the results of a job's runs since this binary started.
type RunCounts struct {
	Succeeded, Failed uint64 // finished runs
	Missed            uint64 // skipped scheduled times; consecutive ones count once
}

func (t *RunCounts) count(succeeded bool) {
	if succeeded {
		t.Succeeded++
	} else {
		t.Failed++
	}
}

// maxRuns limits both the history length and the number of concurrent runs of a job.
const maxRuns = 20

// New returns a Runner for jobs and loads their history from deps.Dir.
func New(jobs []Job, deps Deps) *Runner {
	r := &Runner{deps: deps, wake: make(chan struct{}, 1)}
	for _, j := range jobs {
		one := &jobState{Job: j}
		r.load(one)
		r.jobs = append(r.jobs, one)
	}
	return r
}

// Run starts jobs when they are due, until ctx is canceled. It then stops the running jobs and waits for them. It calls
// ready once it has started, and always returns nil.
func (r *Runner) Run(ctx context.Context, ready func()) error {
	defer r.work.Wait()
	defer r.StopScheduling()
	r.mu.Lock()
	r.runCtx = ctx
	r.mu.Unlock()
	ready()
	for {
		now := time.Now()
		r.poll(now)
		r.retrySaves()
		select {
		case <-time.After(now.Truncate(time.Second).Add(time.Second).Sub(now)):
		case <-r.wake:
		case <-ctx.Done():
			return nil
		}
	}
}

func (r *Runner) poll(now time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, j := range r.jobs {
		if !r.stopped && !j.claiming {
			r.startIfDue(j, now)
		}
	}
}

// startIfDue starts a job if it is due, or records that it missed its time. The caller holds r.mu.
func (r *Runner) startIfDue(j *jobState, now time.Time) {
	last, ours := r.lastScheduled(j, now)
	if !ours {
		return
	}
	if !last.Equal(j.after) || j.after.IsZero() {
		j.after, j.next = last, j.Schedule.Next(last, j.Zone)
	}
	if j.next.IsZero() || now.Before(j.next) {
		return
	}
	at, late := j.due(last, now, r.deps.Node)
	switch running := r.running(j); {
	case at.IsZero():
	case late && !j.CatchUp:
		j.last = at
		j.Missed++
		r.deps.Log.Warn("cron job missed its scheduled time", "job", j.Name, "scheduled", at, "still_running", running > 0)
	case running > 0 && j.Unique: // checked again when the current run finishes
	case running >= maxRuns:
		j.last = at
		j.Missed++
		r.deps.Log.Error("cron job skipped: too many concurrent runs; set harakiri or unique on the job", "job", j.Name, "scheduled", at, "running", running)
	default:
		j.claiming = true
		r.work.Go(func() { r.startScheduled(j, at) })
	}
}

// maxClockRewind is how far the wall clock may be set back without repeating runs. After a larger step, the earlier
// time is assumed to have been wrong.
const maxClockRewind = time.Hour

// lastScheduled returns the time after which the job's next run is due, and whether this node is responsible for
// running it.
func (r *Runner) lastScheduled(j *jobState, now time.Time) (last time.Time, responsible bool) {
	recent := now.Add(-startWindow - j.Jitter)
	if last = j.last; last.After(now.Add(maxClockRewind)) { // keep j.last, which applies again if the clock is corrected
		last, j.since = time.Time{}, recent
	}
	if j.since.IsZero() || j.since.After(now) {
		j.since = recent
	}
	responsible = true
	if j.Legion != "" {
		if _, _, responsible = r.deps.Coordinator.Lordship(j.Legion); !responsible {
			j.since = recent
			return last, false
		}
		if claimed := r.deps.Coordinator.LastClaim(j.Legion, j.Key(), now); claimed.After(last) || last.After(now) {
			last = claimed
		}
	}
	if last.IsZero() {
		last = j.since
	}
	return last, true
}

// running returns the number of runs of j that are in progress on this node. The caller holds r.mu.
func (r *Runner) running(j *jobState) (n int) {
	if r.deps.Inherited != nil {
		n = r.deps.Inherited(j.Job)
	}
	for _, run := range j.runs {
		if !run.Finished {
			n++
		}
	}
	return n
}

// startScheduled runs a job for one scheduled time, after claiming the run if the job has a legion. If the command does
// not start, it undoes the history entry and the claim.
func (r *Runner) startScheduled(j *jobState, at time.Time) {
	ctx, cancel, epoch, err := r.runContext(j)
	defer cancel()
	if err == nil && j.Legion != "" {
		err = r.claim(ctx, j, epoch, at)
	}
	r.mu.Lock()
	j.claiming = false
	if err == nil && (r.stopped || ctx.Err() != nil) { // do not record a run that would never start
		err = errTooLate
		if j.Legion != "" {
			defer r.deps.Coordinator.Unclaim(j.Legion, epoch, j.Key(), at)
		}
	}
	if err != nil {
		r.logDeferred(j, at, err)
		r.mu.Unlock()
		return
	}
	before := j.last
	j.last = at
	run := r.recordStart(j, at)
	r.mu.Unlock()
	if j.Legion == "" {
		r.save(j)
	} else { // the claim is replicated, so the run need not wait for the local disk
		r.work.Go(func() { r.save(j) })
	}
	if ctx.Err() == nil && r.execute(ctx, j, run) {
		return
	}
	r.mu.Lock()
	if j.last.Equal(at) {
		j.last = before
	}
	j.removeRun(run)
	r.mu.Unlock()
	r.save(j)
	if j.Legion != "" {
		r.deps.Coordinator.Unclaim(j.Legion, epoch, j.Key(), at)
	}
}

// warnAfter is how long a run may be delayed before a warning is logged. Shorter delays are normal during a failover.
const warnAfter = 10 * time.Second

// logDeferred logs that a due run could not start. The run is retried until its start window has passed.
func (r *Runner) logDeferred(j *jobState, at time.Time, err error) {
	if errors.Is(err, errAlreadyStarted) || time.Since(at) < warnAfter || j.warnedFor.Equal(at) {
		r.deps.Log.Debug("cron job not started", "job", j.Name, "scheduled", at, "reason", err)
		return
	}
	j.warnedFor = at
	r.deps.Log.Warn("cron job is due but cannot start", "job", j.Name, "scheduled", at, "reason", err)
}

var (
	// ErrNotLord is returned when a job belongs to a legion of which this node is not lord.
	ErrNotLord = errors.New("cron: not the lord")
	// ErrNotStarted is the error that Deps.Run reports when it did not attempt to start the command. The next lord, or
	// the new binary after an upgrade, may then run it.
	ErrNotStarted = errors.New("cron: command not started")
)

// runContext returns the context for one run. It is canceled when Run returns or, for a legion job, when this node
// stops being lord.
func (r *Runner) runContext(j *jobState) (ctx context.Context, cancel context.CancelFunc, epoch uint64, err error) {
	if j.Legion == "" {
		ctx, cancel = context.WithCancel(r.runCtx)
		return ctx, cancel, 0, nil
	}
	lordship, epoch, ok := r.deps.Coordinator.Lordship(j.Legion)
	if !ok {
		return nil, func() {}, 0, ErrNotLord
	}
	ctx, cancelRun := context.WithCancel(lordship)
	stop := context.AfterFunc(r.runCtx, cancelRun)
	return ctx, func() { stop(); cancelRun() }, epoch, nil
}

var (
	errAlreadyStarted = errors.New("the run was already started on this or another node")
	errTooLate        = errors.New("this node is stopping or is no longer lord")
	// errInterrupted replaces context.Canceled in the history, where "context canceled" would not help an operator.
	errInterrupted = errors.New("interrupted because the node shut down or stopped being lord")
)

// claim reserves a run in the cluster. If this node can no longer start the run, claim withdraws the reservation so
// that the next lord can.
func (r *Runner) claim(ctx context.Context, j *jobState, epoch uint64, at time.Time) error {
	ok, err := r.deps.Coordinator.Claim(ctx, j.Legion, epoch, j.Key(), at)
	switch {
	case err == nil && !ok: // the previous binary may have run it in this epoch; Unclaim would repeat it
		return errAlreadyStarted
	case err != nil && (ctx.Err() != nil || r.isStopped()): // the claim may have committed despite the error
		r.deps.Coordinator.Unclaim(j.Legion, epoch, j.Key(), at)
		return errTooLate
	}
	return err
}

// execute runs the command of a recorded run and stores the result. It returns false if a scheduled run did not start
// and may be retried.
func (r *Runner) execute(ctx context.Context, j *jobState, run *RunRecord) (started bool) {
	env := []string{"COHORT_JOB=" + j.Name}
	if !run.Scheduled.IsZero() {
		env = append(env, "COHORT_SCHEDULED="+run.Scheduled.Format(time.RFC3339))
	}
	o := r.deps.Run(ctx, RunRequest{Name: j.Name, Command: j.Command, Legion: j.Legion, Env: env, Timeout: j.Timeout})
	switch {
	case errors.Is(o.Err, ErrNotStarted) && !run.Scheduled.IsZero():
		return false
	case errors.Is(o.Err, context.Canceled):
		o.Err = errInterrupted
	}
	r.mu.Lock()
	run.finish(o)
	j.RunCounts.count(run.Succeeded())
	r.mu.Unlock()
	r.save(j)
	log := r.deps.Log.With("job", j.Name, "duration", o.Duration.Round(time.Millisecond))
	switch {
	case run.Succeeded():
		log.Info("cron job finished")
	case ctx.Err() != nil: // the node is shutting down or is no longer lord
		log.Warn("cron job interrupted", "reason", run.FailureReason())
	default:
		log.Warn("cron job failed", "reason", run.FailureReason())
	}
	select {
	case r.wake <- struct{}{}:
	default:
	}
	return true
}

var (
	// ErrNoJob is returned by RunNow for an unknown job name.
	ErrNoJob = errors.New("cron: no such job")
	// ErrBusy is returned by RunNow when the job is already running, or the node is starting or stopping.
	ErrBusy = errors.New("cron: busy")
)

// RunNow starts the named job in the background, regardless of its schedule, and returns the new history entry. Its
// errors match ErrNoJob, ErrBusy or ErrNotLord.
func (r *Runner) RunNow(name string) (RunRecord, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	i := slices.IndexFunc(r.jobs, func(j *jobState) bool { return j.Name == name })
	if i < 0 {
		return RunRecord{}, ErrNoJob
	}
	j := r.jobs[i]
	switch running := r.running(j); {
	case r.stopped || r.runCtx == nil:
		return RunRecord{}, fmt.Errorf("%w: the node is starting or stopping", ErrBusy)
	case j.Unique && j.claiming:
		return RunRecord{}, fmt.Errorf("%w: a scheduled run is starting", ErrBusy)
	case running > 0 && j.Unique && len(j.runs) == 0: // the job was edited, so its history has a new key
		return RunRecord{}, fmt.Errorf("%w: the job has been running since before the last reload", ErrBusy)
	case running > 0 && j.Unique, running >= maxRuns && len(j.runs) > 0:
		return RunRecord{}, fmt.Errorf("%w: the job has been running since %s", ErrBusy, j.runs[len(j.runs)-1].Started.Format(time.DateTime))
	}
	ctx, cancel, _, err := r.runContext(j)
	if err != nil {
		return RunRecord{}, err
	}
	run := r.recordStart(j, time.Time{})
	r.work.Go(func() {
		defer cancel()
		r.save(j)
		r.execute(ctx, j, run)
	})
	return *run, nil
}

// StopScheduling prevents new runs from starting. During an in-place upgrade, runs that become due are left to the new
// binary.
func (r *Runner) StopScheduling() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.stopped = true
}

func (r *Runner) isStopped() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.stopped
}

// Status is the configuration, state and history of one job on this node.
type Status struct {
	Job
	Next    time.Time   // next scheduled time; zero if there is none or it is not known yet
	Running int         // runs in progress on this node
	Runs    []RunRecord // runs on this node, newest first
	RunCounts
}

// Status returns the status of all jobs, in configuration order.
func (r *Runner) Status() []Status {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := time.Now()
	out := make([]Status, 0, len(r.jobs))
	for _, j := range r.jobs {
		s := Status{Job: j.Job, Running: r.running(j), Next: j.Schedule.Next(now, j.Zone), RunCounts: j.RunCounts}
		for _, run := range slices.Backward(j.runs) {
			s.Runs = append(s.Runs, *run)
		}
		out = append(out, s)
	}
	return out
}
