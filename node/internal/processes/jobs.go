package processes

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"time"

	"github.com/cohortd/cohort/daemons"
	"github.com/cohortd/cohort/internal/health"
)

func (m *Manager) openJobRunners() {
	spec := func(stopGrace time.Duration) daemons.Spec {
		return daemons.Spec{
			Node:        m.cfg.Node,
			Incarnation: m.incarnation,
			StateDir:    m.stateDir(),
			WorkDir:     m.deps.WorkDir,
			Timing:      daemons.Timing{StopGrace: stopGrace},
		}
	}
	m.jobs = daemons.NewJobRunner(spec(m.cfg.StopGrace), m.deps.Binary, m.awaitLordGuardian, m.deps.Log).WithLinger()
	for _, g := range m.adoptedJobs {
		m.jobs.Adopt(g)
	}

	// A hook is stopped only after its timeout has expired.
	m.legionHooks = daemons.NewJobRunner(spec(time.Second), m.deps.Binary, m.lordGuardian, m.deps.Log)

	checkSpec := spec(health.CommandStopGrace)
	checkSpec.WorkDir = "" // the health monitor chooses the release of each check
	m.checks = daemons.NewJobRunner(checkSpec, m.deps.Binary, nil, slog.New(slog.DiscardHandler))
}

// Jobs returns the runner of cron jobs, touch commands and lifecycle hooks.
func (m *Manager) Jobs() *daemons.JobRunner { return m.jobs }

// InheritedJobs returns the jobs that a previous binary started and that are still running.
func (m *Manager) InheritedJobs() (jobs []daemons.UnfinishedJob) {
	for _, g := range slices.Concat(m.adoptedJobs, m.guardians.all()) {
		jobs = append(jobs, g.InheritedJobs()...)
	}
	return jobs
}

// Checks returns the runner of health checks.
func (m *Manager) Checks() *daemons.JobRunner { return m.checks }

// runLegionHook runs a hook that fires on every member of a legion, and waits for it. Unlike other jobs, such a hook
// never continues across an upgrade: the legion waits for it before it exports its state.
func (m *Manager) runLegionHook(ctx context.Context, command string, env []string) error {
	o := m.legionHooks.Run(ctx, daemons.Job{Name: "legion hook", Command: command, Env: env})
	if o.Err == nil && o.Code != 0 {
		return errors.New(o.String())
	}
	return o.Err
}

// lordGuardian returns the guardian of the current epoch if this node is lord of the named legion, and nil otherwise.
func (m *Manager) lordGuardian(name string) *daemons.Guardian {
	l := m.deps.Legion(name)
	if l == nil {
		return nil
	}

	_, epoch, ok := l.Lordship()
	if !ok {
		return nil
	}

	for _, g := range m.guardians.all() {
		if g.Legion() == name && g.Epoch() == epoch {
			return g
		}
	}
	return nil
}

// awaitLordGuardian is like lordGuardian, but if the lordship has just begun it waits for the guardian to start.
// Otherwise a job for this lord would be deferred to the next one.
func (m *Manager) awaitLordGuardian(name string) *daemons.Guardian {
	for {
		g := m.lordGuardian(name)
		l := m.deps.Legion(name)
		if g != nil || l == nil || m.deps.Starter != nil {
			return g
		}

		lordCtx, _, ok := l.Lordship()
		if !ok {
			return nil
		}

		select {
		case <-time.After(10 * time.Millisecond):
		case <-lordCtx.Done():
			return nil
		}
	}
}
