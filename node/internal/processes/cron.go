package processes

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/cohortd/cohort/daemons"
	"github.com/cohortd/cohort/internal/jobs/cron"
)

// ConnectCron sets the fields of d through which the scheduler runs jobs, and finds those of the previous binary.
func (m *Manager) ConnectCron(d *cron.Deps) {
	d.Run = m.runJob
	d.Lordship = m.lordship
	d.Background = m.backgroundRuns
	d.Inherited = m.inheritedRuns
	d.InheritedResult = m.inheritedResult
	d.EndedByReload = m.endsEpoch
}

func (m *Manager) inheritedRuns(j cron.Job) int { return len(m.inheritedJobs(j)) }

// backgroundRuns returns the runs of j, including inherited ones, of which only background work remains.
func (m *Manager) backgroundRuns(j cron.Job) (runs []cron.BackgroundRun) {
	own := slices.DeleteFunc(m.jobs.Jobs(), func(run daemons.UnfinishedJob) bool { return run.Name != j.Name })
	for _, run := range slices.Concat(own, m.inheritedJobs(j)) {
		if len(run.Background) > 0 {
			runs = append(runs, cron.BackgroundRun{Env: run.Env, Processes: run.Background})
		}
	}
	return runs
}

// inheritedJobs returns the runs of j that a previous binary started and that are still running. A reload may have changed
// the job's command or its derived name, so either one identifies it.
func (m *Manager) inheritedJobs(j cron.Job) (runs []daemons.UnfinishedJob) {
	for _, g := range slices.Concat(m.adoptedJobs, m.guardians.all()) {
		for _, run := range g.InheritedJobs() {
			if run.Name == j.Name || run.Command == j.Command || (j.Name == "" && g.Legion() == j.Legion) {
				runs = append(runs, run)
			}
		}
	}
	return runs
}

func (m *Manager) inheritedResult(epoch uint64, env []string) (cron.RunResult, bool) {
	for _, g := range slices.Concat(m.adoptedJobs, m.legionGuardians()) {
		if g.Epoch() != epoch {
			continue
		}
		if out, ok := g.TakeInheritedResult(env); ok {
			return cronResult(out), true
		}
	}
	return cron.RunResult{}, false
}

func (m *Manager) runJob(ctx context.Context, o cron.RunRequest) cron.RunResult {
	job := daemons.Job{Name: o.Name, Command: o.Command, Legion: o.Legion, ProcAttr: o.ProcAttr, Env: o.Env, Timeout: o.Timeout}
	job.BackgroundTimeout = cron.BackgroundTimeout
	job.RequireWorkDir = true
	return cronResult(m.jobs.Run(ctx, job))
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
func (m *Manager) lordship(name string) (context.Context, uint64, bool) {
	legion := m.deps.Legion(name)
	if legion == nil || (m.deps.Starter == nil && m.lordGuardian(name) == nil) {
		return nil, 0, false
	}
	return legion.Lordship()
}
