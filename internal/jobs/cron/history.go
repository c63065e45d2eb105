package cron

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/cohortd/cohort/cachefsm/history"
	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/cachefsm/op"
	"github.com/cohortd/cohort/internal/host"
	"github.com/cohortd/cohort/internal/sys/atomicfile"
)

// Limits on the output that is stored for a run.
const (
	maxOutputLines = 20
	maxLineBytes   = 500
)

// env returns the variables that a run adds to its environment.
func (j Job) env(run lord.Run) []string {
	env := []string{"COHORT_JOB=" + j.Name}
	if !run.Scheduled.IsZero() {
		env = append(env, "COHORT_SCHEDULED="+run.Scheduled.In(j.Zone).Format(time.RFC3339))
	}
	return env
}

// formerEnv is like env for a run that was started under FormerName.
func (j Job) formerEnv(run lord.Run) []string {
	j.Name = j.FormerName
	return j.env(run)
}

// withResult returns run with the outcome that follows from o. canceled reports that the node stopped the command.
func withResult(run lord.Run, o RunResult, canceled bool) lord.Run {
	run.Outcome = lord.RunFailed
	run.Duration = o.Duration
	run.Code = o.Code
	for _, line := range o.Tail[max(0, len(o.Tail)-maxOutputLines):] {
		run.Output += line[:min(len(line), maxLineBytes)] + "\n"
	}

	switch {
	case o.Err == nil && !o.TimedOut && o.Signal == 0 && o.Code == 0:
		run.Outcome = lord.RunSucceeded
	case canceled || errors.Is(o.Err, context.Canceled):
		run.Outcome = lord.RunInterrupted
		run.Error = "the node shut down or stopped being lord"
	case o.Err != nil:
		run.Error = o.Err.Error()
	case len(o.Overdue) > 0:
		run.Error = reasonOverdue + listProcesses(o.Overdue)
	case o.TimedOut:
		run.Error = "timed out"
	case o.Signal != 0:
		run.Error = "signal: " + o.Signal.String()
	default:
		run.Error = fmt.Sprintf("exit code %d", o.Code)
	}
	return run
}

// state returns the recorded state of a job. The caller holds r.mu.
func (r *Runner) state(j *jobState) lord.Job {
	replicated := r.deps.Leases.Job(j.Legion, j.key)
	if j.Legion != "" {
		return replicated
	}

	// After a restart the replica is behind until it has a leader, so the local history has a copy of the switch.
	s := j.local
	if replicated.Switched.After(s.Switched) {
		s.Disabled = replicated.Disabled
		s.Switched = replicated.Switched
	}

	if s.Disabled {
		s.Failure = lord.Run{}
	}
	return s
}

// commit applies a command for a job, and waits until the local replica has it too.
func (r *Runner) commit(ctx context.Context, j *jobState, cmd []byte) error {
	result, err := r.do(ctx, cmd)
	if err == nil {
		r.await(ctx, j, func(s lord.Job) bool { return s.Index >= uint64(result.Num) })
	}
	return err
}

func (r *Runner) do(ctx context.Context, cmd []byte) (op.Result, error) {
	result, err := r.deps.Group.Do(ctx, cmd)
	if err == nil && result.Code == op.Exists {
		err = errRecorded
	} else if err == nil && result.Code != op.OK {
		err = fmt.Errorf("the cluster did not accept the record: %v", result.Code)
	}
	return result, err
}

// await waits until the local replica of a job satisfies done, or ctx is done.
func (r *Runner) await(ctx context.Context, j *jobState, done func(lord.Job) bool) {
	for ctx.Err() == nil {
		applied := r.deps.Group.Applied()
		if done(r.deps.Leases.Job(j.Legion, j.Key())) {
			return
		}
		select {
		case <-applied:
		case <-ctx.Done():
		}
	}
}

// add records a claim or missed times. last is the scheduled time before them.
func (r *Runner) add(ctx context.Context, j *jobState, run lord.Run, last time.Time) (err error) {
	switch cmd := lord.AddRun(j.Legion, j.Key(), r.deps.Incarnation, last, run); {
	case j.Legion == "":
		r.updateLocal(j, func() {
			j.local.Add(run)
			if !run.Until.IsZero() {
				j.last = run.Until
			}
		})
	case run.Outcome == lord.RunRunning: // the run need not wait for the local replica
		_, err = r.do(ctx, cmd)
	default:
		err = r.commit(ctx, j, cmd)
	}
	if err == nil && run.Outcome.IsMissed() {
		r.report(j, run)
	}
	return err
}

// withdraw removes the claim of a run that did not start. last is the scheduled time before it.
func (r *Runner) withdraw(j *jobState, run lord.Run, last time.Time) {
	r.mu.Lock()
	if !run.Until.IsZero() && j.last.Equal(run.Until) {
		j.last = last
	}
	r.mu.Unlock()
	run.Outcome = lord.RunMissed
	run.Error = reasonNotStarted
	_ = r.finish(j, run) // there was no claim, or its outcome becomes unknown
}

// stopWait is how long a node that is stopping tries to commit an outcome.
const stopWait = 2 * time.Second

// finish records the outcome of a run, and removes it from j.active. Without a quorum it waits until the node stops.
func (r *Runner) finish(j *jobState, run lord.Run) (err error) {
	if j.Legion == "" {
		r.updateLocal(j, func() { j.local.Finish(run) })
	} else {
		ctx, cancel := context.WithCancel(context.WithoutCancel(r.runCtx))
		defer cancel()
		defer context.AfterFunc(r.runCtx, func() { time.AfterFunc(stopWait, cancel) })()
		err = r.commit(ctx, j, lord.FinishRun(j.Legion, j.Key(), run))
	}

	r.mu.Lock()
	if i := slices.IndexFunc(j.active, run.SameClaim); i >= 0 {
		j.active = slices.Delete(j.active, i, i+1)
	}

	kept := slices.ContainsFunc(r.state(j).Runs, run.SameClaim)
	r.mu.Unlock()
	if err == nil && (kept || !run.Outcome.IsMissed()) {
		r.report(j, run)
	}
	return err
}

// report counts and logs an outcome that this node has recorded, and adds a failure to the event history. The alarm
// is that of the health problem; see Problems.
func (r *Runner) report(j *jobState, run lord.Run) {
	r.mu.Lock()
	counts := r.counts[j.Name]
	switch {
	case run.Outcome == lord.RunSucceeded:
		counts.Succeeded++
	case run.Error == reasonDisabled, run.Error == reasonStopped, run.Error == reasonEdited: // an alert on missed runs must not fire
	case run.Outcome.IsMissed():
		counts.Missed++
	default:
		counts.Failed++
	}
	r.counts[j.Name] = counts
	r.mu.Unlock()

	log := r.deps.Log.With("job", j.Name, "outcome", run.Outcome, "duration", run.Duration.Round(time.Millisecond))
	if !run.Until.IsZero() {
		log = log.With("scheduled", run.Until)
	}

	switch {
	case run.Outcome == lord.RunSucceeded:
		log.Info("cron job finished")
	case run.Outcome == lord.RunSkipped:
		log.Info("cron job skipped", "reason", run.Error)
	default:
		attrs := []any{"reason", run.Error}
		if remedy := remedyFor(run); remedy != "" {
			attrs = append(attrs, "remedy", remedy)
		}
		log.Warn("cron job failed", attrs...)

		r.deps.Publish(host.Event{
			Kind:   string(history.CronFailed),
			Record: true,
			Node:   run.Node,
			Legion: j.Legion,
			Job:    j.Name,
			Detail: describe(run),
		})
	}
}

// describe returns the outcome of a run without its error text, which may contain a command line. An error about
// background work contains none, and is included.
func describe(run lord.Run) string {
	if remedyFor(run) != "" {
		return string(run.Outcome) + ": " + run.Error
	}
	if run.Outcome == lord.RunFailed && run.Code > 0 {
		return fmt.Sprintf("exit code %d", run.Code)
	}
	return string(run.Outcome)
}

// historyFile is the JSON format in which the state of a job without a legion is stored on disk.
type historyFile struct {
	Last time.Time `json:"last"`
	lord.Job
}

// updateLocal calls change with r.mu held, and saves the job's history.
func (r *Runner) updateLocal(j *jobState, change func()) {
	r.mu.Lock()
	change()
	j.idle = idlePeriod{}
	r.mu.Unlock()
	r.save(j)
}

const historySuffix = ".json"

func (r *Runner) historyPath(key string) string { return filepath.Join(r.deps.Dir, key+historySuffix) }

// save writes a job's history to disk. If that fails, jobs still run and Run retries the write. The caller must not
// hold r.mu, because the disk may be slow.
func (r *Runner) save(j *jobState) {
	if r.deps.Dir == "" {
		return
	}

	j.saveMu.Lock()
	defer j.saveMu.Unlock()
	r.mu.Lock() // taken after saveMu, so that the last writer writes the latest state
	b, err := json.Marshal(historyFile{j.last, j.local})
	r.mu.Unlock()
	if err == nil {
		err = os.MkdirAll(r.deps.Dir, 0o700)
	}
	if err == nil {
		err = atomicfile.Write(r.historyPath(j.Key()), b)
	}

	if failedBefore := j.saveFailed.Swap(err != nil); err != nil && !failedBefore {
		r.deps.Log.Warn("failed to save cron job history", "job", j.Name, "err", err)
	}
}

// retrySaves writes the history of every job whose last save failed.
func (r *Runner) retrySaves() {
	var failed []*jobState
	r.mu.Lock()
	for j := range r.allJobs {
		if j.saveFailed.Load() {
			failed = append(failed, j)
		}
	}
	r.mu.Unlock()

	for _, j := range failed {
		r.save(j)
	}
}

// load reads a job's history from disk. A job without a readable file is treated as never having run.
func (r *Runner) load(j *jobState) {
	if r.deps.Dir == "" || j.Legion != "" {
		return
	}

	saved, err := r.readHistory(j.Key())
	if err != nil {
		j.unsaved = true
		if !errors.Is(err, fs.ErrNotExist) {
			r.deps.Log.Warn("failed to load cron job history", "job", j.Name, "err", err)
		}
		return
	}

	j.last = saved.Last
	j.local = saved.Job
}

func (r *Runner) readHistory(key string) (saved historyFile, err error) {
	b, err := os.ReadFile(r.historyPath(key))
	if err == nil {
		err = json.Unmarshal(b, &saved)
	}
	return saved, err
}
