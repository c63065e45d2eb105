package node

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"

	"github.com/cohortd/cohort/daemons"
	"github.com/cohortd/cohort/internal/jobs/cron"
	"github.com/cohortd/cohort/node/upgrade"
)

// cronService connects the cron scheduler to the job runner and the legions.
type cronService struct {
	n         *Node
	scheduler *cron.Runner
}

// resume builds the scheduler for the configured cron jobs.
func (cs *cronService) resume(*upgrade.Handoff) error {
	n := cs.n
	d := cron.Deps{
		Node: n.cfg.Node, Incarnation: n.id.Incarnation(), Run: n.deps.RunJob, Group: n.control, Leases: n.leases, Publish: n.host.Publish,
		Lordship: cs.lordship, Inherited: cs.inheritedRuns, InheritedResult: cs.inheritedResult, Log: n.log.With("component", "cron"),
		EndedByReload: n.upgrader.endsEpoch, InBackground: cs.backgroundRuns,
	}
	if d.Run == nil {
		d.Run = cs.runJob
	}

	if !n.deps.Memory {
		d.Dir = filepath.Join(n.cfg.Data, "cron")
	}
	cs.scheduler = cron.New(n.cfg.Crons, d)
	return nil
}

func (cs *cronService) keep() { cs.scheduler.StopScheduling() }

func (cs *cronService) inheritedRuns(j cron.Job) int { return len(cs.inheritedJobs(j)) }

// backgroundRuns counts the runs of j, including inherited ones, of which only background work remains.
func (cs *cronService) backgroundRuns(j cron.Job) (count int) {
	own := slices.DeleteFunc(cs.n.jobs.runner.Jobs(), func(run daemons.UnfinishedJob) bool { return run.Name != j.Name })
	for _, run := range slices.Concat(own, cs.inheritedJobs(j)) {
		if run.Background {
			count++
		}
	}
	return count
}

// inheritedJobs returns the runs of j that a previous binary started and that are still running. A reload may have changed
// the job's command or its derived name, so either one identifies it.
func (cs *cronService) inheritedJobs(j cron.Job) (runs []daemons.UnfinishedJob) {
	for _, g := range slices.Concat(cs.n.upgrader.adoptedJobs, cs.n.guardians.all()) {
		for _, run := range g.InheritedJobs() {
			if run.Name == j.Name || run.Command == j.Command || (j.Name == "" && g.Legion() == j.Legion) {
				runs = append(runs, run)
			}
		}
	}
	return runs
}

func (cs *cronService) inheritedResult(epoch uint64, env []string) (cron.RunResult, bool) {
	for _, g := range slices.Concat(cs.n.upgrader.adoptedJobs, cs.n.upgrader.legionGuardians()) {
		if g.Epoch() != epoch {
			continue
		}
		if out, ok := g.TakeInheritedResult(env); ok {
			return cronResult(out), true
		}
	}
	return cron.RunResult{}, false
}

func (cs *cronService) runJob(ctx context.Context, o cron.RunRequest) cron.RunResult {
	job := daemons.Job{Name: o.Name, Command: o.Command, Legion: o.Legion, ProcAttr: o.ProcAttr, Env: o.Env, Timeout: o.Timeout}
	job.BackgroundTimeout = cron.BackgroundTimeout
	return cronResult(cs.n.jobs.runner.Run(ctx, job))
}

func cronResult(out daemons.JobResult) cron.RunResult {
	switch {
	case errors.Is(out.Err, daemons.ErrStillRunning):
		out.Err = cron.ErrHandedOver
	case errors.Is(out.Err, daemons.ErrUpgrading), errors.Is(out.Err, daemons.ErrDeferredToNextLord):
		out.Err = fmt.Errorf("%w: %w", cron.ErrNotStarted, out.Err)
	case errors.Is(out.Err, daemons.ErrNotLord), errors.Is(out.Err, daemons.ErrJobInterrupted):
		out.Err = context.Canceled
	}
	return cron.RunResult(out)
}

// lordship reports this node's lordship of a legion only once the epoch's guardian exists, because the guardian runs
// the jobs. That is slightly later than the legion reports it.
func (cs *cronService) lordship(name string) (context.Context, uint64, bool) {
	legion := cs.n.legion(name)
	if legion == nil || (cs.n.deps.WorkloadStarter == nil && cs.n.jobs.lordGuardian(name) == nil) {
		return nil, 0, false
	}
	return legion.Lordship()
}
