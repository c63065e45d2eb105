package cron

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/cachefsm/history"
	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/internal/health/clusterhealth"
	"github.com/cohortd/cohort/internal/host"
)

// runMethod starts the named job on the called node.
var runMethod = host.Method[string, lord.Run]{Name: "cron.run"}

// callForJob calls a method that takes the name of j on the node to, which may know the job only by its former name.
func callForJob[T any](ctx context.Context, h *host.Host, m host.Method[string, T], to string, j Job) (T, error) {
	result, err := m.Call(ctx, h, to, j.Name)
	if refusal, ok := errors.AsType[*api.Error](err); ok && refusal.Kind == api.NotFound && j.FormerName != "" {
		return m.Call(ctx, h, to, j.FormerName)
	}
	return result, err
}

// Register adds what the runner offers to h.
func (r *Runner) Register(h *host.Host) {
	h.AddProblems(r.Problems)
	route := func(pattern string, handle func(context.Context, *host.Host, *jobState) (any, error)) host.Route {
		return host.Route{Pattern: pattern, Scope: host.ScopeAdmin, Handle: func(req *host.Request) (any, error) {
			j, err := r.find(req.Name())
			if err != nil {
				return nil, err
			}
			return handle(req.Context(), h, j)
		}}
	}

	h.AddRoutes([]host.Route{
		route("GET /v1/crons/{name}/runs", r.history), route("POST /v1/crons/{name}/run", r.start),
		route("POST /v1/crons/{name}/disable", r.setDisabled(true)), route("POST /v1/crons/{name}/enable", r.setDisabled(false)),
	})

	h.AddStatus(r.fillStatus)
	runMethod.Register(h, func(ctx context.Context, _, name string) (lord.Run, error) {
		j, err := r.find(name)
		if err != nil {
			return lord.Run{}, err
		}
		return r.runNow(ctx, j)
	})

	backgroundMethod.Register(h, func(_ context.Context, _, name string) ([]BackgroundRun, error) {
		j, err := r.find(name)
		if err != nil {
			return nil, err
		}
		return r.deps.Background(j.Job), nil
	})
}

func (r *Runner) fillStatus(status *api.Status) {
	status.Crons = []api.CronJob{}
	for _, s := range r.Status() {
		status.Crons = append(status.Crons, s.toAPI())
	}
}

func (s Status) toAPI() api.CronJob {
	job := api.CronJob{
		Name: s.Name, Schedule: s.Schedule.String(), TimeZone: s.Zone.String(), Command: s.Command, Legion: s.Legion,
		Unique: s.Unique, NextRun: s.Next, Running: s.Running, Disabled: s.State.Disabled, Failed: s.State.Failure.Outcome != "",
		Unnamed: !s.Named,
	}
	if runs := s.State.Runs; len(runs) > 0 {
		job.LastRun = new(s.runToAPI(runs[len(runs)-1]))
	}
	return job
}

func (j Job) runToAPI(r lord.Run) api.CronRun {
	out := api.CronRun{
		Node: r.Node, Scheduled: r.Scheduled.In(j.Zone), Started: r.Started.In(j.Zone),
		Outcome: string(r.Outcome), Finished: r.Outcome != lord.RunRunning,
		Duration: r.Duration, Success: r.Outcome == lord.RunSucceeded, ExitCode: r.Code, Error: r.Error,
	}
	if r.Outcome.IsMissed() {
		out.Outcome = string(lord.RunMissed)
		out.MissedUntil = r.Until.In(j.Zone)
	}
	if r.Output != "" {
		out.Output = strings.Split(strings.TrimSuffix(r.Output, "\n"), "\n")
	}
	return out
}

// Problems returns the health problem cron-failed for each job that has failed since it last succeeded. It names the
// first failure, so that it remains the same problem when the legion moves.
func (r *Runner) Problems() (problems []host.Problem) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, j := range r.jobs {
		if run := r.state(j).Failure; run.Outcome != "" {
			remedy := fmt.Sprintf("read `cohort cron history %s`, fix the cause, then use `cohort cron run %[1]s`", j.Name)
			if j.Legion == "" { // the other nodes have their own history
				remedy = "on " + run.Node + ", " + remedy
			}
			if advice := remedyFor(run); advice != "" {
				remedy = advice + "; " + remedy
			}

			problems = append(problems, host.Problem{
				Kind: clusterhealth.CronFailed, Node: run.Node, Subject: j.Name,
				Cause: fmt.Sprintf("cron job %s has not succeeded since its run of %s (%s)",
					j.Name, cmp.Or(run.Scheduled, run.Started).Format(time.RFC3339), describe(run)),
				Remedy: remedy,
			})
		}
	}
	return problems
}

func (r *Runner) find(name string) (*jobState, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, j := range r.jobs {
		if j.Name == name || (j.FormerName != "" && j.FormerName == name) {
			return j, nil
		}
	}
	return nil, api.Errorf(api.NotFound, "job %q is not configured on this node; run `cohort cron` to list the jobs", name)
}

// history returns the most recent runs of a job, newest first.
func (r *Runner) history(ctx context.Context, h *host.Host, j *jobState) (any, error) {
	r.mu.Lock()
	records := r.state(j).Runs
	r.mu.Unlock()
	background := r.fetchBackground(ctx, h, j.Job, records)

	runs := []api.CronRun{}
	for _, record := range slices.Backward(records) {
		run := j.runToAPI(record)
		run.Background = j.backgroundOf(record, records, background)
		runs = append(runs, run)
	}
	return runs, nil
}

// start runs a job now: on this node, or on the lord of its legion. It returns once the local history has the run.
func (r *Runner) start(ctx context.Context, h *host.Host, j *jobState) (any, error) {
	if j.Legion == "" {
		run, err := r.runNow(ctx, j)
		return j.runToAPI(run), err
	}

	lease := r.deps.Leases.State(j.Legion)
	if lease.Maintenance.Stopped {
		return nil, api.Errorf(api.Conflict, "job %s was not started: legion %s is stopped until `cohort legion start %[2]s`", j.Name, j.Legion)
	}

	if lease.Phase != lord.Held || lease.Holder == lord.External {
		for _, l := range h.Status().Legions {
			if l.Name == j.Legion && l.Lord != "" && l.Election != "" { // elected with uWSGI's protocol
				return nil, api.Errorf(api.Conflict, "job %s was not started: the lord of legion %s is %s, which is not in this cluster",
					j.Name, j.Legion, l.Lord)
			}
		}
		return nil, api.Errorf(api.Conflict, "job %s was not started: legion %s has no lord in this cluster", j.Name, j.Legion)
	}

	run, err := callForJob(ctx, h, runMethod, lease.Holder, j.Job)
	if err != nil {
		for _, l := range h.Status().Legions {
			if l.Name == j.Legion && l.Lord == "" { // without a quorum, the replica still names the last lord
				return nil, api.Errorf(api.NoQuorum, "start job %s: legion %s has no lord: %s", j.Name, j.Legion, l.Reason)
			}
		}
		return nil, fmt.Errorf("start job %s on %s: %w", j.Name, h.Name(lease.Holder), err)
	}

	r.await(ctx, j, func(s lord.Job) bool { return slices.ContainsFunc(s.Runs, run.SameClaim) })
	return j.runToAPI(run), nil
}

// setDisabled returns the handler that disables or enables a job on all nodes.
func (r *Runner) setDisabled(disabled bool) func(context.Context, *host.Host, *jobState) (any, error) {
	kind := history.CronEnabled
	if disabled {
		kind = history.CronDisabled
	}

	return func(ctx context.Context, h *host.Host, j *jobState) (any, error) {
		if err := r.commit(ctx, j, lord.DisableJob(j.Legion, j.Key(), disabled, time.Now())); err != nil {
			return nil, err
		}
		if j.Legion == "" { // the other nodes do this at their next poll
			r.updateLocal(j, func() { j.local = r.state(j) })
		}

		h.Publish(host.Event{
			Kind:    string(kind),
			Record:  true,
			Legion:  j.Legion,
			Job:     j.Name,
			Message: "cron job switched by an operator",
			Attrs:   []any{"job", j.Name},
		})

		r.mu.Lock()
		defer r.mu.Unlock()
		return r.status(j, time.Now()).toAPI(), nil
	}
}
