package daemons

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cohortd/cohort/daemons/internal/protocol"
)

var (
	// ErrNotLord means that a legion's job did not run, or was stopped, because this node is not the lord.
	ErrNotLord = errors.New("daemons: this node is not the legion's lord")
	// ErrDeferredToNextLord wraps ErrNotLord for a job that never started, so the next lord may run it.
	ErrDeferredToNextLord = fmt.Errorf("%w, so the job was not started", ErrNotLord)
	// ErrUpgrading means that a job was not started because an in-place upgrade is in progress. The new binary may run
	// it.
	ErrUpgrading = errors.New("daemons: job not started because the node is upgrading or reloading")
	// ErrStillRunning means that a job continues across an in-place upgrade. The new binary logs its result.
	ErrStillRunning = errors.New("daemons: job is still running while the node upgrades or reloads")
	// ErrJobInterrupted means that the guardian stopped a job.
	ErrJobInterrupted = errors.New("daemons: job was interrupted")

	errGuardianGone   = errors.New("daemons: the job's guardian exited before reporting a result")
	errInvalidCommand = errors.New("daemons: command is empty, contains a NUL byte or is too long")
)

// JobRunner runs one-off commands. A legion's job runs under the guardian of the current epoch, so it is stopped with
// the lease and before the next lord starts. Every other job gets its own guardian. Run is safe for concurrent use.
type JobRunner struct {
	spec         Spec
	binary       string
	lordGuardian func(legion string) *Guardian
	log          *slog.Logger
	linger       time.Duration

	adopted      []*Guardian // job guardians from the previous binary, owned by Serve
	detachOnExit atomic.Bool

	mu       sync.Mutex
	handoffs []*Handoff
	running  map[uint64]*Guardian // by the ID of each job that Run waits for
}

// NewJobRunner returns a JobRunner. It takes the node name, incarnation, directories, environment and stop grace
// from c. lordGuardian must return the guardian of a legion's current epoch, or nil if this node is not that legion's
// lord.
func NewJobRunner(c Spec, binary string, lordGuardian func(legion string) *Guardian, log *slog.Logger) *JobRunner {
	own := Spec{
		Node: c.Node, Incarnation: c.Incarnation, StateDir: c.StateDir, WorkDir: c.WorkDir, Env: c.Env, Forever: true,
		Timing: Timing{Grace: nodeDeathGrace, StopGrace: c.Timing.StopGrace},
	}
	return &JobRunner{spec: own, binary: binary, lordGuardian: lordGuardian, log: log, running: map[uint64]*Guardian{}}
}

// WithLinger lets the remaining processes of each job finish after its main process has exited: for up to the runner's stop
// grace after exit code 0, and at most 2 s after another code. By default they are killed at once. It returns r, and must
// be called before Run.
func (r *JobRunner) WithLinger() *JobRunner {
	r.linger = cmp.Or(r.spec.Timing.StopGrace, protocol.DefaultStopGrace)
	return r
}

// Run runs j and returns once all of its processes have exited. If ctx is canceled, the job gets SIGTERM, and SIGKILL
// after the stop grace.
func (r *JobRunner) Run(ctx context.Context, j Job) JobResult {
	if r.detachOnExit.Load() {
		return notStarted(ErrUpgrading)
	}
	if j.Legion != "" && ctx.Err() != nil {
		return notStarted(ErrDeferredToNextLord)
	}
	if err := errors.Join(ctx.Err(), validateJob(&j)); err != nil {
		return notStarted(err)
	}

	j.Linger = r.linger
	if j.Legion != "" {
		return r.runAsLord(ctx, j)
	}
	g, err := Start(r.spec, r.binary, r.log)
	if err != nil {
		return notStarted(err)
	}
	o := r.runUnder(ctx, g, j)
	if !errors.Is(o.Err, ErrStillRunning) {
		<-g.Down()
	}
	return o
}

func (r *JobRunner) runAsLord(ctx context.Context, j Job) JobResult {
	g := r.lordGuardian(j.Legion)
	if g == nil {
		return notStarted(ErrDeferredToNextLord)
	}
	o := r.runUnder(ctx, g, j)
	if o.Err != nil && ctx.Err() == nil && (errors.Is(o.Err, ErrJobInterrupted) || errors.Is(o.Err, errGuardianGone)) {
		o.Err = ErrNotLord
	}
	return o
}

// runUnder submits j to the guardian g and waits for the result.
func (r *JobRunner) runUnder(ctx context.Context, g *Guardian, j Job) JobResult {
	if err := g.addJobUser(j); err != nil {
		if j.Legion == "" {
			g.Stop(0) // it was started for this job
		}
		return notStarted(err)
	}

	id := rand.Uint64() // random, to avoid the IDs of jobs that the previous binary started
	untrack := r.track(id, g)
	defer untrack()

	result := g.submitJob(id, j)
	select {
	case o := <-result:
		return o
	case <-ctx.Done():
	}

	if r.detachOnExit.Load() && (j.Legion != "" || r.detach(g)) {
		g.handOverJob(id)
		return <-result // ErrStillRunning, unless the job has just exited
	}

	if j.Legion == "" {
		g.Stop(0) // also kills a paused guardian; for a legion's guardian the lease does that
	} else {
		g.send(protocol.Message{Kind: protocol.KindJobStop, JobID: id})
	}

	o := <-result
	if errors.Is(o.Err, ErrJobInterrupted) || (j.Legion == "" && errors.Is(o.Err, errGuardianGone)) {
		o.Err = context.Cause(ctx)
	}
	return o
}

// track adds a job to those that Jobs returns, until untrack is called.
func (r *JobRunner) track(id uint64, g *Guardian) (untrack func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.running[id] = g
	return func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		delete(r.running, id)
	}
}

// Jobs returns the jobs that calls of Run are waiting for, in no particular order.
func (r *JobRunner) Jobs() (jobs []UnfinishedJob) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for id, g := range r.running {
		g.mu.Lock()
		if i := g.unfinishedIndex(id); i >= 0 {
			jobs = append(jobs, g.unfinished[i])
		}
		g.mu.Unlock()
	}
	return jobs
}

func notStarted(err error) JobResult { return JobResult{Code: -1, Err: err} }

// validateJob rejects a job that cannot be sent to a guardian or executed.
func validateJob(j *Job) error {
	text := j.Name + j.Command + j.ProcAttr.Dir + strings.Join(slices.Concat(j.ProcAttr.Env, j.Env), "")
	if strings.TrimSpace(j.Command) == "" || strings.Contains(text, "\x00") || len(text) > protocol.MaxFrameSize/2 {
		return errInvalidCommand
	}
	return nil
}

// Adopt takes ownership of a job's guardian that the previous binary started. Call it before Serve.
func (r *JobRunner) Adopt(g *Guardian) { r.adopted = append(r.adopted, g) }

// PrepareHandoff prepares for an in-place upgrade: no new job is started, and running jobs continue when their contexts
// are canceled. Handoffs then returns their guardians. A legion's jobs are handed off with the legion's guardian.
func (r *JobRunner) PrepareHandoff() { r.detachOnExit.Store(true) }

// Handoffs returns the detached guardians. The list is complete once Serve and all calls of Run have returned after
// PrepareHandoff.
func (r *JobRunner) Handoffs() []*Handoff {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.handoffs
}

// Serve blocks until ctx is canceled. It then stops the adopted jobs, or detaches them after PrepareHandoff. Other jobs
// are controlled by the context passed to Run.
func (r *JobRunner) Serve(ctx context.Context, ready func()) error {
	ready()
	<-ctx.Done()
	var stopped []*Guardian
	for _, g := range r.adopted {
		if !r.detachOnExit.Load() || !r.detach(g) {
			g.Stop(0)
			stopped = append(stopped, g)
		}
	}

	for _, g := range stopped {
		<-g.Down()
	}
	return nil
}

// detach detaches g and records its handoff. It returns false if g is already shutting down.
func (r *JobRunner) detach(g *Guardian) bool {
	h, err := g.Detach()
	if err != nil {
		return false
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.handoffs = append(r.handoffs, h)
	return true
}

// UnfinishedJob identifies a job whose result a guardian has not reported yet. It is part of the upgrade handoff.
type UnfinishedJob struct {
	ID      uint64   `json:"id"`
	Name    string   `json:"name"`
	Command string   `json:"command"`
	Env     []string `json:"env"`

	Background []string `json:"background"` // names the processes that remain after the command has exited
}

// unfinishedIndex returns the index of a job in g.unfinished, or -1. The caller holds g.mu.
func (g *Guardian) unfinishedIndex(id uint64) int {
	return slices.IndexFunc(g.unfinished, func(j UnfinishedJob) bool { return j.ID == id })
}

func (g *Guardian) setJobBackground(id uint64, background []string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if i := g.unfinishedIndex(id); i >= 0 {
		g.unfinished[i].Background = background
	}
}

// InheritedJobs returns the jobs that a previous binary started under this guardian and that are still running.
func (g *Guardian) InheritedJobs() []UnfinishedJob {
	select {
	case <-g.down:
		return nil
	default:
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(g.unfinished), func(j UnfinishedJob) bool { return g.jobs[j.ID] != nil })
}

// inheritedResult is the result of a job that a previous binary started.
type inheritedResult struct {
	job    UnfinishedJob
	result JobResult
	taken  bool
}

// TakeInheritedResult returns, once, the result of a job that a previous binary started with the given Env.
func (g *Guardian) TakeInheritedResult(env []string) (JobResult, bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for i, r := range g.inherited {
		if !r.taken && slices.Equal(r.job.Env, env) {
			g.inherited[i].taken = true
			return r.result, true
		}
	}
	return JobResult{}, false
}

// StoppedJobs returns the sorted names of the jobs that an adopted guardian has interrupted or has yet to stop. It
// applies to a guardian that is stopping.
func (g *Guardian) StoppedJobs() (names []string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, j := range g.unfinished {
		if g.jobs[j.ID] == nil {
			names = append(names, j.Name)
		}
	}
	for _, r := range g.inherited {
		if errors.Is(r.result.Err, ErrJobInterrupted) {
			names = append(names, r.job.Name)
		}
	}

	slices.Sort(names)
	return slices.Compact(names)
}

// submitJob sends a job to the guardian. The returned channel receives exactly one result.
func (g *Guardian) submitJob(id uint64, j Job) <-chan JobResult {
	result := make(chan JobResult, 1)
	g.mu.Lock()
	accepting := g.jobs != nil
	if accepting {
		g.jobs[id] = result
		g.unfinished = append(g.unfinished, UnfinishedJob{ID: id, Name: j.Name, Command: j.Command, Env: j.Env})
	}
	g.mu.Unlock()

	if !accepting && j.Legion != "" {
		result <- notStarted(ErrDeferredToNextLord)
		return result
	}
	if !accepting {
		result <- notStarted(g.goneError())
		return result
	}

	g.send(protocol.Message{Kind: protocol.KindJob, JobID: id, Job: j})
	return result
}

// goneError returns the error for the jobs of a guardian that has exited.
func (g *Guardian) goneError() error {
	if err := g.FilterError(); err != nil {
		return fmt.Errorf("%w: %w", errGuardianGone, err)
	}
	return errGuardianGone
}

// handOverJob completes a pending job with ErrStillRunning, and leaves its result to the next binary.
func (g *Guardian) handOverJob(id uint64) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if result := g.jobs[id]; result != nil {
		result <- JobResult{Code: -1, Err: ErrStillRunning}
		delete(g.jobs, id)
		g.handoff.jobs = append(g.handoff.jobs, id)
	}
}

// deliverJobResult passes a job's result to the waiting caller, or logs it if the previous binary started the job.
func (g *Guardian) deliverJobResult(m protocol.Message) {
	r := m.JobResult
	switch m.Text {
	case "":
	case protocol.JobInterrupted:
		r.Err = ErrJobInterrupted
	case protocol.JobNotStarted:
		r.Err = ErrDeferredToNextLord
	default:
		r.Err = errors.New("daemons: " + m.Text)
	}

	g.mu.Lock()
	if slices.Contains(g.handoff.jobs, m.JobID) {
		g.handoff.results, _ = protocol.AppendFrame(g.handoff.results, &m) // it arrived in a frame, so it fits
		g.mu.Unlock()
		return
	}

	result := g.jobs[m.JobID]
	delete(g.jobs, m.JobID)
	if i := g.unfinishedIndex(m.JobID); i >= 0 {
		if result == nil {
			g.inherited = append(g.inherited, inheritedResult{job: g.unfinished[i], result: r})
		}
		g.unfinished = slices.Delete(g.unfinished, i, i+1)
	}
	g.mu.Unlock()

	if result == nil {
		g.log.Info("command started before the upgrade or reload has exited", "command", m.Source, "result", r.String(), "duration", r.Duration)
		return
	}
	result <- r
}

// failPendingJobs completes all pending jobs with err, because this handle will receive no more results.
func (g *Guardian) failPendingJobs(err error) {
	g.mu.Lock()
	jobs := g.jobs
	g.jobs = nil
	g.mu.Unlock()
	for _, result := range jobs {
		result <- JobResult{Code: -1, Err: err}
	}
}
