package daemons

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/cohortd/cohort/daemons/internal/protocol"
)

var (
	// ErrNotLord says that a job of a legion did not run, or was ended, because this node is not lord.
	ErrNotLord = errors.New("daemons: this node is not the legion's lord")
	// ErrNextLord is an ErrNotLord of a job that did not begin at all: the next lord may run it.
	ErrNextLord = fmt.Errorf("%w, and the job did not begin", ErrNotLord)
	// ErrNotBegun says that a job did not run because another program is taking over: that one may run it.
	ErrNotBegun = errors.New("daemons: not begun, another program of this node takes over")
	// ErrGoesOn says that a job still runs while another program takes over, which logs how it ends.
	ErrGoesOn = errors.New("daemons: goes on, and another program of this node takes over")

	errJobInterrupted  = errors.New("daemons: the job was ended before its end")
	errGuardianGone    = errors.New("daemons: the guardian of the job is gone")
	errJobsUnsupported = errors.New("daemons: the guardian of this lordship was started by an older cohort, which knows no such commands; `cohort step-down` begins another")
	errInvalidCommand  = errors.New("daemons: the command is empty, has a zero byte or is too long")
)

// Runner runs jobs: those of a legion under the guardian of its epoch, so that they end with the lease and before the
// next lord begins, and each other one under a guardian of its own.
type Runner struct {
	spec         Charge
	binary       string
	lordGuardian func(legion string) *Guardian
	log          *slog.Logger

	adopted      []*Guardian // of an earlier program; Serve takes them
	detachOnExit atomic.Bool

	mu       sync.Mutex
	handoffs []*Handoff
}

// NewRunner prepares to run jobs. Of c it takes what all guardians of jobs have in common: node, boot, state directory,
// environment and stop grace. lord is the guardian of the epoch in which this node is a legion's lord now, nil if it is not.
func NewRunner(c Charge, binary string, lordGuardian func(legion string) *Guardian, log *slog.Logger) *Runner {
	own := Charge{
		Node: c.Node, Boot: c.Boot, StateDir: c.StateDir, Env: c.Env, Forever: true,
		Timing: Timing{Grace: nodeDeathGrace, StopGrace: c.Timing.StopGrace},
	}
	return &Runner{spec: own, binary: binary, lordGuardian: lordGuardian, log: log}
}

// Run runs a job and returns when it has ended and nothing of it is left. At the end of ctx it is stopped as a daemon is.
func (r *Runner) Run(ctx context.Context, j Job) Outcome {
	if r.detachOnExit.Load() {
		return notStarted(ErrNotBegun)
	}
	if j.Legion != "" && ctx.Err() != nil {
		return notStarted(ErrNextLord)
	}
	if err := errors.Join(ctx.Err(), validateJob(&j)); err != nil {
		return notStarted(err)
	}
	if j.Legion != "" {
		return r.runAsLord(ctx, j)
	}
	g, err := Start(r.spec, r.binary, r.log)
	if err != nil {
		return notStarted(err)
	}
	o := r.runUnder(ctx, g, j)
	if !errors.Is(o.Err, ErrGoesOn) {
		<-g.Down()
	}
	return o
}

func (r *Runner) runAsLord(ctx context.Context, j Job) Outcome {
	g := r.lordGuardian(j.Legion)
	switch {
	case g == nil:
		return notStarted(ErrNextLord)
	case !g.supportsJobs:
		return notStarted(errJobsUnsupported)
	}
	o := r.runUnder(ctx, g, j)
	if o.Err != nil && ctx.Err() == nil && (errors.Is(o.Err, errJobInterrupted) || errors.Is(o.Err, errGuardianGone)) {
		o.Err = ErrNotLord
	}
	return o
}

// runUnder has a guardian run the job.
func (r *Runner) runUnder(ctx context.Context, g *Guardian, j Job) Outcome {
	id := rand.Uint64() // not a number that an earlier program has given to another job
	result := g.submitJob(id, j)
	select {
	case o := <-result:
		return o
	case <-ctx.Done():
	}
	if r.detachOnExit.Load() && (j.Legion != "" || r.detach(g)) {
		return Outcome{Code: -1, Err: ErrGoesOn}
	}
	if j.Legion == "" {
		g.Stop(0) // which also ends it should the guardian stand still; that of a legion has a lease
	} else {
		g.send(protocol.Message{Kind: protocol.KindJobStop, JobID: id})
	}
	o := <-result
	if errors.Is(o.Err, errJobInterrupted) || j.Legion == "" && errors.Is(o.Err, errGuardianGone) {
		o.Err = context.Cause(ctx)
	}
	return o
}

func notStarted(err error) Outcome { return Outcome{Code: -1, Err: err} }

// validate refuses what a guardian could not be told.
func validateJob(j *Job) error {
	text := j.Name + j.Command + strings.Join(j.Env, "")
	if strings.TrimSpace(j.Command) == "" || strings.Contains(text, "\x00") || len(text) > protocol.MaxFrameSize/2 {
		return errInvalidCommand
	}
	return nil
}

// Adopt gives Serve a guardian that an earlier program of this process has started for a job.
func (r *Runner) Adopt(g *Guardian) { r.adopted = append(r.adopted, g) }

// Keep makes all jobs go on when their contexts end, for another program to adopt, and begins no more. Handoffs are what
// it needs; jobs of a legion are handed on with its guardian.
func (r *Runner) Keep() { r.detachOnExit.Store(true) }

// Handoffs are there once all calls of Run, and Serve, have returned after Keep.
func (r *Runner) Handoffs() []*Handoff {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.handoffs
}

// Serve stops the jobs of an earlier program when ctx ends, unless they are to be kept. Others belong to their callers.
func (r *Runner) Serve(ctx context.Context, ready func()) error {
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

// detach hands a guardian on; false when it ends already.
func (r *Runner) detach(g *Guardian) bool {
	h, err := g.Leave()
	if err != nil {
		return false
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.handoffs = append(r.handoffs, h)
	return true
}

// TakesJobs says whether jobs can run under it.
func (g *Guardian) TakesJobs() bool { return g.supportsJobs }

// submitJob gives the guardian a job. What comes, once, is how that ended.
func (g *Guardian) submitJob(id uint64, j Job) <-chan Outcome {
	result := make(chan Outcome, 1)
	g.mu.Lock()
	accepting := g.jobs != nil
	if accepting {
		g.jobs[id] = result
	}
	g.mu.Unlock()
	if !accepting && j.Legion != "" {
		result <- notStarted(ErrNextLord)
		return result
	}
	if !accepting {
		result <- notStarted(errGuardianGone)
		return result
	}
	g.send(protocol.Message{Kind: protocol.KindJob, JobID: id, Job: j})
	return result
}

// deliverJobResult passes on how a job ended, or logs it when an earlier program began it.
func (g *Guardian) deliverJobResult(m protocol.Message) {
	g.mu.Lock()
	result := g.jobs[m.JobID]
	delete(g.jobs, m.JobID)
	g.mu.Unlock()
	o := m.JobResult
	switch m.Text {
	case "":
	case protocol.JobInterrupted:
		o.Err = errJobInterrupted
	case protocol.JobNotStarted:
		o.Err = ErrNextLord
	default:
		o.Err = errors.New("daemons: " + m.Text)
	}
	if result == nil {
		g.log.Info("command ended that an earlier program of this node began", "command", m.Source, "how", o.String(), "took", o.Took)
		return
	}
	result <- o
}

// failPendingJobs tells all who wait for a job that this handle will not hear of it.
func (g *Guardian) failPendingJobs(err error) {
	g.mu.Lock()
	jobs := g.jobs
	g.jobs = nil
	g.mu.Unlock()
	for _, result := range jobs {
		result <- Outcome{Code: -1, Err: err}
	}
}
