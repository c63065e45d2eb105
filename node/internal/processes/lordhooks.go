package processes

import (
	"context"
	"errors"
	"slices"

	"github.com/cohortd/cohort/daemons"
	"github.com/cohortd/cohort/legion"
)

var _ legion.HookWaiter = (*guardianSet)(nil)

// AwaitLordHooks implements legion.HookWaiter. A guardian starts no job before its lord hooks have succeeded, so a job that
// does nothing detects that. This also works with the guardian of an earlier version, and needs no state in an upgrade.
func (g *guardianSet) AwaitLordHooks(ctx context.Context, name string) bool {
	m := g.m
	hasHooks := slices.ContainsFunc(m.cfg.Legions, func(l legion.Config) bool { return l.Name == name && len(l.Lord) > 0 })
	if !hasHooks && len(m.cfg.VIPsOf(name)) == 0 {
		return m.awaitLordGuardian(name) != nil
	}

	err := m.jobs.Run(ctx, daemons.Job{Name: "wait for lord hooks", Command: "true", Legion: name}).Err

	// Any other error, such as a missing shell, comes from an attempt to start the job.
	notReached := errors.Is(err, daemons.ErrNotLord) || errors.Is(err, daemons.ErrUpgrading) || errors.Is(err, daemons.ErrStillRunning)
	return err == nil || (!notReached && ctx.Err() == nil)
}
