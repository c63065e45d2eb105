package cron

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/host"
)

// runsMethod returns one node's history of the job with the given key.
var runsMethod = host.Method[string, []api.CronRun]{Name: "cron.runs", Timeout: time.Second}

// Register adds what the runner offers to h.
func (r *Runner) Register(h *host.Host) {
	h.AddRoutes([]host.Route{
		{Pattern: "GET /v1/crons/{name}/runs", Scope: host.ScopeAdmin, Handle: func(req *host.Request) (any, error) { return r.history(req.Context(), h, req.Name()) }},
		{Pattern: "POST /v1/crons/{name}/run", Scope: host.ScopeAdmin, Handle: func(req *host.Request) (any, error) { return r.start(h, req.Name()) }},
	})
	h.AddStatus(r.fillStatus)
	runsMethod.Register(h, func(_ context.Context, _, key string) ([]api.CronRun, error) { return r.localRuns(key), nil })
}

func (r *Runner) fillStatus(status *api.Status) {
	status.Crons = []api.CronJob{}
	for _, s := range r.Status() {
		fields := s.Schedule.UWSGIFields()
		job := api.CronJob{
			Name: s.Name, Schedule: s.Schedule.String(), TimeZone: s.Zone.String(), Fields: fields[:], Command: s.Command,
			Legion: s.Legion, Unique: s.Unique, NextRun: s.Next, Running: s.Running,
		}
		if len(s.Runs) > 0 {
			job.LastRun = new(s.Runs[0].toAPI())
		}
		status.Crons = append(status.Crons, job)
	}
}

func (r *RunRecord) toAPI() api.CronRun {
	return api.CronRun{
		Node: r.Node, Scheduled: r.Scheduled, Started: r.Started, Finished: r.Finished, Duration: r.Duration, Success: r.Succeeded(), ExitCode: r.Code,
		Error: r.FailureReason(), Output: r.Lines,
	}
}

func (r *Runner) find(name string) (Job, error) {
	for _, j := range r.jobs { // the list and the definitions never change
		if j.Name == name {
			return j.Job, nil
		}
	}
	return Job{}, api.Errorf(api.NotFound, "job %q is not configured on this node; run `cohort cron` to list the jobs", name)
}

// history returns the most recent runs of a job, newest first. A legion's job may have run on any former lord, so all
// live nodes are queried. Those that do not reply are skipped.
func (r *Runner) history(ctx context.Context, h *host.Host, name string) ([]api.CronRun, error) {
	job, err := r.find(name)
	if err != nil {
		return nil, err
	}
	members := slices.DeleteFunc(h.LiveMembers(), func(m host.Member) bool { return job.Legion == "" && !m.Self })
	runs := []api.CronRun{}
	for _, reply := range runsMethod.CallAll(ctx, h, members, job.Key()) {
		if reply.Err != nil {
			r.deps.Log.Debug("failed to fetch cron history from peer", "peer", reply.From.Name, "err", reply.Err)
		}
		runs = append(runs, reply.Value...)
	}
	slices.SortStableFunc(runs, func(a, b api.CronRun) int { return b.Started.Compare(a.Started) })
	return runs[:min(len(runs), maxRuns)], nil
}

func (r *Runner) localRuns(key string) (runs []api.CronRun) {
	for _, s := range r.Status() {
		if s.Key() == key {
			for _, run := range s.Runs {
				runs = append(runs, run.toAPI())
			}
		}
	}
	return runs
}

// start is RunNow with the errors of the admin API.
func (r *Runner) start(h *host.Host, name string) (api.CronRun, error) {
	job, err := r.find(name)
	if err != nil {
		return api.CronRun{}, err
	}
	run, err := r.RunNow(name)
	switch {
	case errors.Is(err, ErrNotLord):
		lord := ""
		for _, l := range h.Status().Legions {
			if l.Name == job.Legion {
				lord = l.Lord
			}
		}
		err = api.Errorf(api.Conflict, "job %s runs only on the lord of %s; the current lord is %s", name, job.Legion, cmp.Or(lord, "none"))
	case errors.Is(err, ErrBusy):
		err = api.Errorf(api.Conflict, "%s: %v", name, err)
	}
	return run.toAPI(), err
}
