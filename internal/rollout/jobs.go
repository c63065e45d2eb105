package rollout

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/sys/clock"
)

const (
	// jobPollInterval is short, so that a rollout finds the gap between two runs of a frequent job.
	jobPollInterval = 100 * time.Millisecond
	// reloadMargin is how long a node usually takes from the request for a reload until it stops starting jobs.
	reloadMargin = 2 * time.Second
)

// awaitJobsBeforeRollout waits for the cron jobs that the rollout would stop, while all nodes still have the same
// configuration. A long wait outdates the check, so it is then repeated.
func (r *rollout) awaitJobsBeforeRollout(ctx context.Context, nodes []NodeResult) error {
	waited := r.awaitJobs(ctx, withoutDown(nodes))
	switch {
	case ctx.Err() != nil:
		return fmt.Errorf("no node was %s, because the command was interrupted", r.done())
	case waited:
		return r.check(ctx, nodes)
	}
	return nil
}

// awaitJobsBeforeTurn waits for the cron jobs that have started on nodes[i] during the turns of other nodes. It fails if a
// voter has gone down meanwhile.
func (r *rollout) awaitJobsBeforeTurn(ctx context.Context, nodes []NodeResult, i int) error {
	if !r.awaitJobs(ctx, nodes[i:i+1]) {
		return nil
	}

	for _, n := range nodes {
		if n.client {
			continue
		}
		if _, err := waitForResponse(ctx, r.client, n.ID); err != nil {
			return fmt.Errorf("node %s stopped responding during the wait for cron jobs: %w", n.Node, err)
		}
	}
	return ctx.Err()
}

// awaitJobs waits until the change would stop no cron job on nodes, ctx is done, or the rollout has used up its time for
// jobs. It reports whether it has waited.
//
// A job that is about to start would be stopped too, so its next run is awaited. That applies to only one run of each job,
// because a frequent job is always about to start.
func (r *rollout) awaitJobs(ctx context.Context, nodes []NodeResult) (waited bool) {
	deadline := time.Now().Add(r.jobWait)
	defer func() { r.jobWait = time.Until(deadline) }()

	announced := map[string]bool{}
	awaitedRun := map[string]time.Time{} // by job
	for time.Now().Before(deadline) {
		busy := false
		for _, j := range r.affectedJobs(ctx, nodes) {
			if j.Running > 0 && !announced[j.Name] {
				announced[j.Name] = true
				r.say("waiting for cron job %s of legion %s; it is stopped if it still runs after %v, or with --no-wait",
					j.Name, j.Legion, time.Until(deadline).Round(time.Minute))
			}

			imminent := !j.Disabled && time.Until(j.NextRun) < reloadMargin+r.lameDuck && time.Since(j.NextRun) < reloadMargin
			if imminent && awaitedRun[j.Name].IsZero() {
				awaitedRun[j.Name] = j.NextRun
			}
			busy = busy || j.Running > 0 || (imminent && j.NextRun.Equal(awaitedRun[j.Name]))
		}

		if !busy || !clock.Sleep(ctx, jobPollInterval) {
			return waited
		}
		waited = true
	}

	if waited {
		r.say("cron jobs are still running after %v; continuing", api.DrainJobWait)
	}
	return waited
}

// affectedJobs returns the cron jobs of the legions that the change alters or removes on their lords, if those are among
// nodes. It omits an unhealthy legion, because the change may be its repair.
func (r *rollout) affectedJobs(ctx context.Context, nodes []NodeResult) (jobs []api.CronJob) {
	for _, n := range nodes {
		affected := slices.Concat(n.changes.Legions, n.removedLegions)
		if len(affected) == 0 {
			continue
		}

		s, _ := waitForResponse(ctx, r.client, n.ID) // apply reports a node that does not respond
		for _, j := range s.Crons {
			l := find(s.Legions, func(l api.Legion) bool { return l.Name == j.Legion })
			if l.IsLord && l.Unhealthy == "" && slices.Contains(affected, l.Name) {
				jobs = append(jobs, j)
			}
		}
	}
	return jobs
}
