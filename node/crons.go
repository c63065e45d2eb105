package node

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"time"

	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/cachefsm/op"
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
	d := cron.Deps{Node: n.cfg.Node, Run: n.deps.RunJob, Coordinator: cronCoordinator{n}, Log: n.log.With("component", "cron")}
	d.Inherited = cs.inheritedRuns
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

// inheritedRuns counts the runs of j that a previous binary started and that are still running. A reload may have changed
// the job's command or its derived name, so either one identifies it.
func (cs *cronService) inheritedRuns(j cron.Job) (count int) {
	for _, g := range slices.Concat(cs.n.upgrader.adoptedJobs, cs.n.guardians.all()) {
		for _, run := range g.InheritedJobs() {
			if run.Name == j.Name || run.Command == j.Command {
				count++
			}
		}
	}
	return count
}

// errJobHandedOver is recorded in the history for a job that was still running when the node was upgraded.
var errJobHandedOver = errors.New("still running when the node was upgraded or reloaded; see the log for its result")

func (cs *cronService) runJob(ctx context.Context, o cron.RunRequest) cron.RunResult {
	out := cs.n.jobs.runner.Run(ctx, daemons.Job(o))
	switch {
	case errors.Is(out.Err, daemons.ErrStillRunning):
		out.Err = errJobHandedOver
	case errors.Is(out.Err, daemons.ErrUpgrading), errors.Is(out.Err, daemons.ErrDeferredToNextLord):
		out.Err = fmt.Errorf("%w: %w", cron.ErrNotStarted, out.Err)
	}
	return cron.RunResult(out)
}

// cronCoordinator gives the cron scheduler access to the legions and the control group, so that each scheduled run of a
// legion's job starts on at most one node.
type cronCoordinator struct{ n *Node }

// Lordship reports this node's lordship of a legion only once the epoch's guardian exists, because the guardian runs
// the jobs. That is slightly later than the legion reports it.
func (l cronCoordinator) Lordship(name string) (context.Context, uint64, bool) {
	legion := l.n.legion(name)
	if legion == nil || l.n.deps.WorkloadStarter == nil && l.n.jobs.lordGuardian(name) == nil {
		return nil, 0, false
	}
	return legion.Lordship()
}

func (l cronCoordinator) LastClaim(legion, job string, until time.Time) time.Time {
	return l.n.leases.LastClaim(legion, job, until)
}

func (l cronCoordinator) Claim(ctx context.Context, legion string, epoch uint64, job string, at time.Time) (bool, error) {
	r, err := l.n.control.Do(ctx, lord.ClaimRun(legion, epoch, l.n.id.Incarnation(), job, at))
	switch {
	case err != nil:
		return false, err
	case r.Code == op.OK, r.Code == op.Exists:
		return r.Code == op.OK, nil
	}
	return false, fmt.Errorf("claim cron run: %v", r.Code)
}

// unclaimTimeout limits the attempt to withdraw the claim on a run that did not start. The next lord checks for
// withdrawn claims once per second.
const unclaimTimeout = 2 * time.Second

func (l cronCoordinator) Unclaim(legion string, epoch uint64, job string, at time.Time) {
	ctx, cancel := context.WithTimeout(context.Background(), unclaimTimeout)
	defer cancel()
	if _, err := l.n.control.Do(ctx, lord.UnclaimRun(legion, epoch, job, at)); err != nil {
		l.n.log.Warn("failed to withdraw the claim on a cron run that did not start; the run is skipped", "legion", legion, "job", job, "scheduled", at, "err", err)
	}
}
