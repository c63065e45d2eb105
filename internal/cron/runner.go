// Package cron runs jobs by the clock: it reads their schedules, knows when they are due, and remembers how they went.
//
// Schedules are values, and all about them is a function of its arguments. A Runner is one node's jobs; Run owns all goroutines
// and returns when every job that it began has ended. It looks at the wall clock once a second, so a clock that is set, or a
// machine that slept, puts nothing out of order.
//
// A job without a legion begins at most once for each of its times on a node, and the node's disk remembers which. A job of a
// legion begins at most once for each of its times in the whole cluster: its lord asks Lords first, and runs what was allowed.
// If it dies between the two, nobody runs the job for that time.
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

// Order is a command to be run.
type Order struct {
	Name, Command, Legion string
	Env                   []string // beside what every program of the node gets
	Limit                 time.Duration
}

// Outcome is how a command went.
type Outcome struct {
	Code    int // of its exit
	Signal  syscall.Signal
	Limited bool // it took longer than its limit
	Took    time.Duration
	Tail    []string // the end of its output
	Err     error    // it could not be run
}

// Lords are the legions of this node, and what the nodes agree on about their jobs.
type Lords interface {
	// Lordship is a context that ends with this node's lordship, and its epoch; ok is false when it is not lord.
	Lordship(legion string) (ctx context.Context, epoch uint64, ok bool)
	// Allow asks all nodes whether the lord of an epoch may begin a job for its time at; they allow that once.
	Allow(ctx context.Context, legion string, epoch uint64, job string, at time.Time) (bool, error)
	// TakeBack tells them that it did not begin, whether or not it was allowed.
	TakeBack(legion string, epoch uint64, job string, at time.Time)
	// Last is the latest time up to until for which a job was allowed; zero if none is known.
	Last(legion, job string, until time.Time) time.Time
}

// Deps is what a Runner needs from the rest of the node.
type Deps struct {
	Node  string
	Run   func(ctx context.Context, o Order) Outcome // returns when all of it is gone; ctx ends it
	Lords Lords                                      // nil: no job has a legion
	Dir   string                                     // keeps what ran over a restart; empty: nothing does
	Log   *slog.Logger
}

// Runner runs the jobs of one node. New makes one.
type Runner struct {
	deps Deps
	wake chan struct{} // has room for one: something ended
	work sync.WaitGroup

	mu      sync.Mutex
	runCtx  context.Context // of Run; nil before it
	stopped bool            // nothing begins any more
	jobs    []*jobState
}

// jobState is one job and how it stands. The Runner's mutex guards it, but for the first two.
type jobState struct {
	saveMu     sync.Mutex  // while its books are written; taken before the Runner's
	saveFailed atomic.Bool // they could not be written
	Job
	last      time.Time // the latest time that it began for, or that was let go
	since     time.Time // stands for last where none is known: what was before it is no concern of this node
	next      time.Time // the first time after that of the field after
	after     time.Time
	claiming  bool      // whether it may begin
	warnedFor time.Time // the time of which the log says that it waits
	runs      []*Run    // the latest, oldest first
	Tally
}

// Tally counts since this program of the node began.
type Tally struct {
	Good, Failed uint64 // runs that have ended
	Missed       uint64 // times that passed without a run; those that follow each other are one
}

func (t *Tally) count(succeeded bool) {
	if succeeded {
		t.Good++
	} else {
		t.Failed++
	}
}

// maxRuns is how many runs of a job are remembered, and how many may go on at once.
const maxRuns = 20

// New makes a Runner and reads what is known of earlier runs.
func New(jobs []Job, deps Deps) *Runner {
	r := &Runner{deps: deps, wake: make(chan struct{}, 1)}
	for _, j := range jobs {
		one := &jobState{Job: j}
		r.load(one)
		r.jobs = append(r.jobs, one)
	}
	return r
}

// Run begins jobs when they are due, until ctx ends. Then it ends those that go on.
func (r *Runner) Run(ctx context.Context, ready func()) error {
	defer r.work.Wait()
	defer r.Keep()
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

// startIfDue begins a job if it is due.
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
	switch running := j.running(); {
	case at.IsZero():
	case late && !j.RunOnce:
		j.last = at
		j.Missed++
		r.deps.Log.Warn("job missed its time", "job", j.Name, "scheduled", at, "still_runs", running > 0)
	case running > 0 && j.Unique: // when that has ended, it is looked at again
	case running >= maxRuns:
		j.last = at
		j.Missed++
		r.deps.Log.Error("job not begun: too many of its runs go on. Give it a limit, or unique", "job", j.Name, "scheduled", at, "going", running)
	default:
		j.claiming = true
		r.work.Go(func() { r.startScheduled(j, at) })
	}
}

// maxClockRewind is how far the clock may go back without a job running again for times that it ran for. A clock that goes back
// further was wrong before.
const maxClockRewind = time.Hour

// lastScheduled is the time after which a job is due, and whether it is this node's to run.
func (r *Runner) lastScheduled(j *jobState, now time.Time) (last time.Time, responsible bool) {
	recent := now.Add(-startWindow - j.Jitter)
	if last = j.last; last.After(now.Add(maxClockRewind)) { // it counts again when the clock is right
		last, j.since = time.Time{}, recent
	}
	if j.since.IsZero() || j.since.After(now) {
		j.since = recent
	}
	responsible = true
	if j.Legion != "" {
		if _, _, responsible = r.deps.Lords.Lordship(j.Legion); !responsible {
			j.since = recent
			return last, false
		}
		if claimed := r.deps.Lords.Last(j.Legion, j.Key(), now); claimed.After(last) || last.After(now) {
			last = claimed
		}
	}
	if last.IsZero() {
		last = j.since
	}
	return last, true
}

func (j *jobState) running() (n int) {
	for _, run := range j.runs {
		if !run.Ended {
			n++
		}
	}
	return n
}

// startScheduled runs a job for one of its times, if it may.
func (r *Runner) startScheduled(j *jobState, at time.Time) {
	ctx, cancel, epoch, err := r.runContext(j)
	defer cancel()
	if err == nil && j.Legion != "" {
		err = r.claim(ctx, j, epoch, at)
	}
	r.mu.Lock()
	j.claiming = false
	if err == nil && (r.stopped || ctx.Err() != nil) { // what is noted now nobody would run
		err = errTooLate
		if j.Legion != "" {
			defer r.deps.Lords.TakeBack(j.Legion, epoch, j.Key(), at)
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
	} else { // all nodes know that it began: it need not wait for this disk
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
		r.deps.Lords.TakeBack(j.Legion, epoch, j.Key(), at)
	}
}

// warnAfter is how long a job may wait for the other nodes before that is worth a warning: while a lord changes it does.
const warnAfter = 10 * time.Second

// logDeferred notes that a job could not begin. It is tried again as long as its time is good.
func (r *Runner) logDeferred(j *jobState, at time.Time, err error) {
	if errors.Is(err, errAlreadyStarted) || time.Since(at) < warnAfter || j.warnedFor.Equal(at) {
		r.deps.Log.Debug("job not begun", "job", j.Name, "scheduled", at, "why", err)
		return
	}
	j.warnedFor = at
	r.deps.Log.Warn("job cannot begin", "job", j.Name, "scheduled", at, "why", err)
}

var (
	// ErrNotLord says that a job is for the lord of its legion to run.
	ErrNotLord = errors.New("cron: not the lord")
	// ErrNotBegun is for Deps.Run to say that a command was not started, though it could have been: the next lord, or the next
	// program of this node, may run it.
	ErrNotBegun = errors.New("cron: not begun")
)

// runContext is the context of a run, which ends with Run, and with the lordship where the job has a legion.
func (r *Runner) runContext(j *jobState) (ctx context.Context, cancel context.CancelFunc, epoch uint64, err error) {
	if j.Legion == "" {
		ctx, cancel = context.WithCancel(r.runCtx)
		return ctx, cancel, 0, nil
	}
	lordship, epoch, ok := r.deps.Lords.Lordship(j.Legion)
	if !ok {
		return nil, func() {}, 0, ErrNotLord
	}
	ctx, cancelRun := context.WithCancel(lordship)
	stop := context.AfterFunc(r.runCtx, cancelRun)
	return ctx, func() { stop(); cancelRun() }, epoch, nil
}

var (
	errAlreadyStarted = errors.New("it has begun already, here or on another node")
	errTooLate        = errors.New("this node may not begin it any more")
	// errInterrupted is for people: a context that was cancelled tells them nothing.
	errInterrupted = errors.New("ended with the node, or with its lordship")
)

// claim asks the other nodes. What they allowed and cannot begin any more is given back, for the next lord to run.
func (r *Runner) claim(ctx context.Context, j *jobState, epoch uint64, at time.Time) error {
	ok, err := r.deps.Lords.Allow(ctx, j.Legion, epoch, j.Key(), at)
	switch {
	case err == nil && !ok: // perhaps in this epoch, by an earlier program: to take that back would run it again
		return errAlreadyStarted
	case err != nil && (ctx.Err() != nil || r.isStopped()): // it may be allowed all the same
		r.deps.Lords.TakeBack(j.Legion, epoch, j.Key(), at)
		return errTooLate
	}
	return err
}

// execute runs a job whose run is in the books. It is false when nothing came of one of its times: another may run it.
func (r *Runner) execute(ctx context.Context, j *jobState, run *Run) (started bool) {
	env := []string{"COHORT_JOB=" + j.Name}
	if !run.Scheduled.IsZero() {
		env = append(env, "COHORT_SCHEDULED="+run.Scheduled.Format(time.RFC3339))
	}
	o := r.deps.Run(ctx, Order{Name: j.Name, Command: j.Command, Legion: j.Legion, Env: env, Limit: j.Limit})
	switch {
	case errors.Is(o.Err, ErrNotBegun) && !run.Scheduled.IsZero():
		return false
	case errors.Is(o.Err, context.Canceled):
		o.Err = errInterrupted
	}
	r.mu.Lock()
	run.finish(o)
	j.Tally.count(run.Good())
	r.mu.Unlock()
	r.save(j)
	log := r.deps.Log.With("job", j.Name, "took", o.Took.Round(time.Millisecond))
	switch {
	case run.Good():
		log.Info("job done")
	case ctx.Err() != nil: // the node stops, or is lord no more
		log.Warn("job not seen to its end", "why", run.Why())
	default:
		log.Warn("job failed", "why", run.Why())
	}
	select {
	case r.wake <- struct{}{}:
	default:
	}
	return true
}

var (
	// ErrNoJob says that no job has this name.
	ErrNoJob = errors.New("cron: no such job")
	// ErrBusy says that a job may not begin just now.
	ErrBusy = errors.New("cron: busy")
)

// Begin runs a job now, whatever its schedule. It returns when that has begun.
func (r *Runner) Begin(name string) (Run, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	i := slices.IndexFunc(r.jobs, func(j *jobState) bool { return j.Name == name })
	if i < 0 {
		return Run{}, ErrNoJob
	}
	j := r.jobs[i]
	switch running := j.running(); {
	case r.stopped || r.runCtx == nil:
		return Run{}, fmt.Errorf("%w: the node is just starting or stopping", ErrBusy)
	case running > 0 && j.Unique, running >= maxRuns:
		return Run{}, fmt.Errorf("%w: it still runs, since %s", ErrBusy, j.runs[len(j.runs)-1].Began.Format(time.DateTime))
	}
	ctx, cancel, _, err := r.runContext(j)
	if err != nil {
		return Run{}, err
	}
	run := r.recordStart(j, time.Time{})
	r.work.Go(func() {
		defer cancel()
		r.save(j)
		r.execute(ctx, j, run)
	})
	return *run, nil
}

// Keep lets no job begin any more. When another program takes over, what is due meanwhile is that one's.
func (r *Runner) Keep() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.stopped = true
}

func (r *Runner) isStopped() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.stopped
}

// Status is one job as this node knows it.
type Status struct {
	Job
	Next  time.Time // zero: never, or not known yet
	Going int       // runs on this node, now
	Runs  []Run     // on this node, the latest first
	Tally
}

// Status tells of all jobs, in the order of the ini.
func (r *Runner) Status() []Status {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := time.Now()
	out := make([]Status, 0, len(r.jobs))
	for _, j := range r.jobs {
		s := Status{Job: j.Job, Going: j.running(), Next: j.Schedule.Next(now, j.Zone), Tally: j.Tally}
		for _, run := range slices.Backward(j.runs) {
			s.Runs = append(s.Runs, *run)
		}
		out = append(out, s)
	}
	return out
}
