package node

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/cachefsm/op"
	"github.com/cohortd/cohort/daemons"
	"github.com/cohortd/cohort/internal/cron"
	"github.com/cohortd/cohort/internal/upgrade"
)

// cronService connects the cron scheduler to the job runner, the legions and the admin API.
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
	if n.cluster != nil {
		n.cluster.Handle(runsFrame, cs.handleRunsRequest)
	}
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

// cronProtocol is the first cluster protocol version that replicates cron runs. Older nodes would ignore these log
// entries, and their state would diverge.
const cronProtocol = 2

func (l cronCoordinator) Claim(ctx context.Context, legion string, epoch uint64, job string, at time.Time) (bool, error) {
	if name := l.n.nodeOlderThan(cronProtocol); name != "" {
		return false, fmt.Errorf("node %s runs a version without legion cron jobs; jobs are suspended until it is upgraded", name)
	}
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

func (cs *cronService) status() []api.CronJob {
	out := []api.CronJob{}
	for _, s := range cs.scheduler.Status() {
		fields := s.Schedule.UWSGIFields()
		c := api.CronJob{
			Name: s.Name, Schedule: s.Schedule.String(), TimeZone: s.Zone.String(), Fields: fields[:], Command: s.Command,
			Legion: s.Legion, Unique: s.Unique, NextRun: s.Next, Running: s.Running,
		}
		if len(s.Runs) > 0 {
			last := cronRun(s.Runs[0])
			c.LastRun = &last
		}
		out = append(out, c)
	}
	return out
}

func cronRun(r cron.RunRecord) api.CronRun {
	return api.CronRun{
		Node: r.Node, Scheduled: r.Scheduled, Started: r.Started, Finished: r.Finished, Duration: r.Duration, Success: r.Succeeded(), ExitCode: r.Code,
		Error: r.FailureReason(), Output: r.Lines,
	}
}

// maxCronRuns is the maximum number of runs that CronHistory returns.
const maxCronRuns = 20

// CronHistory returns the most recent runs of a job, newest first. A legion's job may have run on any former lord, so all
// live nodes are queried.
func (a adminAPI) CronHistory(ctx context.Context, name string) ([]api.CronRun, error) {
	n := a.n
	i := slices.IndexFunc(n.cfg.Crons, func(j cron.Job) bool { return j.Name == name })
	if i < 0 {
		return nil, jobNotFound(name)
	}
	job := n.cfg.Crons[i]
	runs := n.crons.localRuns(job.Key())
	if job.Legion != "" && n.cluster != nil {
		runs = append(runs, n.crons.remoteRuns(ctx, job.Key())...)
	}
	slices.SortStableFunc(runs, func(a, b api.CronRun) int { return b.Started.Compare(a.Started) })
	return runs[:min(len(runs), maxCronRuns)], nil
}

func jobNotFound(name string) error {
	return &api.Error{Kind: api.NotFound, Message: fmt.Sprintf("job %q is not configured on this node; run `cohort cron` to list the jobs", name)}
}

// localRuns returns this node's history of the job with the given key.
func (cs *cronService) localRuns(key string) []api.CronRun {
	out := []api.CronRun{}
	for _, s := range cs.scheduler.Status() {
		if s.Key() != key {
			continue
		}
		for _, r := range s.Runs {
			out = append(out, cronRun(r))
		}
	}
	return out
}

// handleRunsRequest serves the RPC that remoteRuns sends.
func (cs *cronService) handleRunsRequest(_ context.Context, _ string, key []byte) ([]byte, error) {
	return json.Marshal(cs.localRuns(string(key)))
}

// remoteRuns fetches the history of a job from all other live nodes. Nodes that do not reply within a second are
// skipped.
func (cs *cronService) remoteRuns(ctx context.Context, key string) (runs []api.CronRun) {
	n := cs.n
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	var wg sync.WaitGroup
	var mu sync.Mutex
	for id := range n.aliveMembers() {
		if id == n.id.ID {
			continue
		}
		wg.Go(func() {
			var theirs []api.CronRun
			b, err := n.cluster.Call(ctx, id, runsFrame, []byte(key))
			if err == nil {
				err = json.Unmarshal(b, &theirs)
			}
			if err != nil {
				n.log.Debug("failed to fetch cron history from peer", "peer", n.nodeName(id), "err", err)
				return
			}
			mu.Lock()
			defer mu.Unlock()
			runs = append(runs, theirs...)
		})
	}
	wg.Wait()
	return runs
}

// StartCronJob starts the named job immediately.
func (a adminAPI) StartCronJob(_ context.Context, name string) (api.CronRun, error) {
	run, err := a.n.crons.scheduler.RunNow(name)
	switch {
	case errors.Is(err, cron.ErrNoJob):
		return api.CronRun{}, jobNotFound(name)
	case errors.Is(err, cron.ErrNotLord):
		i := slices.IndexFunc(a.n.cfg.Crons, func(j cron.Job) bool { return j.Name == name })
		legion := a.n.cfg.Crons[i].Legion
		lordName := cmp.Or(a.legionStatus(a.n.legion(legion)).Lord, "none")
		return api.CronRun{}, &api.Error{Kind: api.Conflict, Message: fmt.Sprintf("job %s runs only on the lord of %s; the current lord is %s", name, legion, lordName)}
	case errors.Is(err, cron.ErrBusy):
		return api.CronRun{}, &api.Error{Kind: api.Conflict, Message: fmt.Sprintf("%s: %v", name, err)}
	case err != nil:
		return api.CronRun{}, err
	}
	return cronRun(run), nil
}
