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

// resume has the jobs of the ini run by the clock.
func (cs *cronService) resume(*upgrade.Handoff) error {
	n := cs.n
	d := cron.Deps{Node: n.cfg.Node, Run: n.deps.RunJob, Lords: cronCoordinator{n}, Log: n.log.With("part", "cron")}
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

func (cs *cronService) keep() { cs.scheduler.Keep() }

// export has nothing to do: the run history is stored in the data directory.
func (cs *cronService) export(*upgrade.Handoff) error { return nil }

// errJobHandedOver says where the end of a job is told that went on while the program changed.
var errJobHandedOver = errors.New("it went on when another program of the node took over, whose log has its end")

func (cs *cronService) runJob(ctx context.Context, o cron.Order) cron.Outcome {
	out := cs.n.jobs.runner.Run(ctx, daemons.Job(o))
	switch {
	case errors.Is(out.Err, daemons.ErrGoesOn):
		out.Err = errJobHandedOver
	case errors.Is(out.Err, daemons.ErrNotBegun), errors.Is(out.Err, daemons.ErrNextLord):
		out.Err = fmt.Errorf("%w: %w", cron.ErrNotBegun, out.Err)
	}
	return cron.Outcome(out)
}

// cronCoordinator is what a Runner needs of this node's legions and of the group that agrees on lords.
type cronCoordinator struct{ n *Node }

// Lordship begins for jobs when there is a guardian to run them, a moment later than for others.
func (l cronCoordinator) Lordship(name string) (context.Context, uint64, bool) {
	legion := l.n.legion(name)
	if legion == nil || l.n.deps.WorkloadStarter == nil && l.n.jobs.lordGuardian(name) == nil {
		return nil, 0, false
	}
	return legion.Lordship()
}

func (l cronCoordinator) Last(legion, job string, until time.Time) time.Time {
	return l.n.leases.LastFire(legion, job, until)
}

// cronProtocol is the first protocol whose nodes agree on jobs. One before it would pass over what the others remember.
const cronProtocol = 2

func (l cronCoordinator) Allow(ctx context.Context, legion string, epoch uint64, job string, at time.Time) (bool, error) {
	if name := l.n.crons.outdatedNode(); name != "" {
		return false, fmt.Errorf("node %s runs a version without jobs: they wait until it is upgraded", name)
	}
	r, err := l.n.control.Do(ctx, lord.Fire(legion, epoch, l.n.id.Boot(), job, at))
	switch {
	case err != nil:
		return false, err
	case r.Code == op.OK, r.Code == op.Exists:
		return r.Code == op.OK, nil
	}
	return false, fmt.Errorf("the nodes answered: %v", r.Code)
}

// outdatedNode is the name of a node that knows of no jobs; empty if all do.
func (cs *cronService) outdatedNode() string {
	if cs.n.cluster == nil {
		return ""
	}
	for _, m := range cs.n.aliveMembers() {
		if m.Meta.Protocol < cronProtocol {
			return m.Name
		}
	}
	return ""
}

// unclaimTimeout is how long is tried to tell the others that a job did not begin: the next lord looks for it once a second.
const unclaimTimeout = 2 * time.Second

func (l cronCoordinator) TakeBack(legion string, epoch uint64, job string, at time.Time) {
	ctx, cancel := context.WithTimeout(context.Background(), unclaimTimeout)
	defer cancel()
	if _, err := l.n.control.Do(ctx, lord.TakeBack(legion, epoch, job, at)); err != nil {
		l.n.log.Warn("a job was allowed and did not begin, and the other nodes cannot be told: none runs it for this time", "legion", legion, "job", job, "scheduled", at, "err", err)
	}
}

func (cs *cronService) status() []api.Cron {
	out := []api.Cron{}
	for _, s := range cs.scheduler.Status() {
		fields := s.Schedule.Numbers()
		c := api.Cron{
			Name: s.Name, Schedule: s.Schedule.String(), Zone: s.Zone.String(), Fields: fields[:], Command: s.Command,
			Legion: s.Legion, Unique: s.Unique, Next: s.Next, Going: s.Going,
		}
		if len(s.Runs) > 0 {
			last := cronRun(s.Runs[0])
			c.Last = &last
		}
		out = append(out, c)
	}
	return out
}

func cronRun(r cron.Run) api.CronRun {
	return api.CronRun{
		Node: r.Node, Scheduled: r.Scheduled, Began: r.Began, Ended: r.Ended, Took: r.Took, Good: r.Good(), Code: r.Code,
		Why: r.Why(), Lines: r.Lines,
	}
}

// maxCronRuns is how many runs are told of a job.
const maxCronRuns = 20

// CronRuns tells how a job went. That of a legion ran on whatever nodes were lord, so all are asked.
func (a adminAPI) CronRuns(ctx context.Context, name string) ([]api.CronRun, error) {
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
	slices.SortStableFunc(runs, func(a, b api.CronRun) int { return b.Began.Compare(a.Began) })
	return runs[:min(len(runs), maxCronRuns)], nil
}

func jobNotFound(name string) error {
	return &api.Error{Kind: api.NotFound, Text: fmt.Sprintf("no job %q in this node's ini: cohort cron lists them", name)}
}

// localRuns are the runs of a job on this node.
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

// handleRunsRequest answers another node's remoteRuns.
func (cs *cronService) handleRunsRequest(_ context.Context, _ string, key []byte) ([]byte, error) {
	return json.Marshal(cs.localRuns(string(key)))
}

// remoteRuns asks the other nodes, and does without those that do not answer.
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
				n.log.Debug("runs of a job not told", "by", n.nodeName(id), "err", err)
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

// CronRun begins a job now.
func (a adminAPI) CronRun(_ context.Context, name string) (api.CronRun, error) {
	run, err := a.n.crons.scheduler.Begin(name)
	switch {
	case errors.Is(err, cron.ErrNoJob):
		return api.CronRun{}, jobNotFound(name)
	case errors.Is(err, cron.ErrNotLord):
		i := slices.IndexFunc(a.n.cfg.Crons, func(j cron.Job) bool { return j.Name == name })
		legion := a.n.cfg.Crons[i].Legion
		lordName := cmp.Or(a.n.nodeName(a.n.legion(legion).View().Lord), "nobody")
		return api.CronRun{}, &api.Error{Kind: api.Conflict, Text: fmt.Sprintf("%s runs where the lord of %s is, and that is %s", name, legion, lordName)}
	case errors.Is(err, cron.ErrBusy):
		return api.CronRun{}, &api.Error{Kind: api.Conflict, Text: fmt.Sprintf("%s: %v", name, err)}
	case err != nil:
		return api.CronRun{}, err
	}
	return cronRun(run), nil
}
