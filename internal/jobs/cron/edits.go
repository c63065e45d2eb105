package cron

import (
	"context"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/cohortd/cohort/cachefsm/lord"
)

// This file keeps an edited job from running twice for one scheduled time.
//
// An edit can change a job's Key, and the records do not say what a key stood for. So an edit is recognized by its
// traces: a key that this node does not configure has a run for a time at which a configured job is due and has no
// record. That also covers a failover in either direction between nodes with and without the edit.
//
// Removing one job and adding another in the same change leaves the same traces. The added job then starts at its next
// scheduled time, which is the safer error, because the time that it skips had passed before it was added.

// reasonEdited is the reason for a time that was skipped because the job had run under another key.
const reasonEdited = "it had already run before it was edited"

// jobID identifies the records of a job.
type jobID struct{ legion, key string }

// runBeforeEdit returns the latest run that an earlier version of j has started for a time after last. The caller holds r.mu.
func (r *Runner) runBeforeEdit(j *jobState, state lord.Job, last, now time.Time) (latest lord.Run, ok bool) {
	candidates := slices.DeleteFunc(r.unconfiguredRuns(j.Legion), func(run lord.Run) bool {
		started := !run.Outcome.IsMissed() && run.Scheduled.After(last) && !run.Scheduled.After(now)
		return !started || !j.Schedule.Next(run.Scheduled.Add(-1), j.Zone).Equal(run.Scheduled) || j.mayHaveWaited(state, run)
	})
	if len(candidates) == 0 {
		return lord.Run{}, false
	}

	latest = slices.MaxFunc(candidates, func(a, b lord.Run) int { return a.Scheduled.Compare(b.Scheduled) })
	candidates = slices.DeleteFunc(candidates, func(run lord.Run) bool { return run.Scheduled.Before(latest.Scheduled) })
	return latest, len(candidates) > r.earlierEdits(j.Legion, latest.Scheduled)
}

// mayHaveWaited reports whether j may have been configured beside the job that started run, and have no record of that
// time only because of its jitter or its previous run.
func (j *jobState) mayHaveWaited(state lord.Job, run lord.Run) bool {
	at := run.Scheduled
	addedSince := j.unsaved
	if j.Legion != "" {
		addedSince = !state.Since().Before(at.Add(-1))
	}
	if addedSince && len(state.Runs) == 0 {
		return false
	}

	overlaps := func(own lord.Run) bool {
		return own.Outcome == lord.RunRunning || (!own.Outcome.IsMissed() && own.Started.Add(own.Duration).After(at))
	}
	return j.Jitter > 0 || (j.Unique && slices.ContainsFunc(state.Runs, overlaps))
}

// earlierEdits returns the number of jobs that skipped the time at because of an edit before this configuration was loaded.
// Each accounts for one run, so that a job that is added after an edit is not taken for the edited one.
func (r *Runner) earlierEdits(legion string, at time.Time) (n int) {
	skipped := func(run lord.Run) bool {
		return run.Error == reasonEdited && run.Until.Equal(at) && run.Started.Before(r.loaded)
	}
	for _, j := range r.jobs {
		if j.Legion == legion && slices.ContainsFunc(r.state(j).Runs, skipped) {
			n++
		}
	}
	return n
}

// skipEdited records that the times up to that of former need no run. The caller holds r.mu.
func (r *Runner) skipEdited(j *jobState, former lord.Run, last time.Time, epoch uint64, now time.Time) {
	// A former lord withdraws the claim of a run that it did not start, and the edited job must then run.
	mayBeWithdrawn := former.Outcome == lord.RunRunning && former.Epoch != epoch
	if mayBeWithdrawn && !former.SameClaim(j.formerClaim) {
		j.formerClaim = former
		j.formerClaimSeen = now
	}
	if mayBeWithdrawn && now.Sub(j.formerClaimSeen) < reportWait {
		return
	}

	run := lord.Run{
		Scheduled: j.next,
		Until:     former.Scheduled,
		Started:   now,
		Epoch:     epoch,
		Node:      r.deps.Node,
		Outcome:   lord.RunSkipped,
		Error:     reasonEdited,
	}
	r.write(j, func(ctx context.Context) error { return r.add(ctx, j, run, last) })
}

// unconfiguredRuns returns the records of the jobs that this node does not configure: in a legion, or without one.
func (r *Runner) unconfiguredRuns(legion string) (runs []lord.Run) {
	if legion == "" {
		runs = slices.Clone(r.removedRuns)
		for _, j := range r.retired {
			runs = append(runs, j.local.Runs...) // a legion's job has none
		}
		return runs
	}

	for _, key := range r.deps.Leases.JobNames(legion) {
		if !r.configured[jobID{legion, key}] {
			runs = append(runs, r.deps.Leases.Job(legion, key).Runs...)
		}
	}
	return runs
}

// loadRemoved returns the records on disk of the jobs that are neither known nor among jobs. It ignores what it cannot read.
func (r *Runner) loadRemoved(known map[jobID]*jobState, jobs []Job) (runs []lord.Run) {
	configured := map[jobID]bool{}
	for _, j := range jobs {
		configured[jobID{j.Legion, j.Key()}] = true
	}

	files, _ := os.ReadDir(r.deps.Dir)
	for _, file := range files {
		key, ok := strings.CutSuffix(file.Name(), historySuffix)
		if id := (jobID{"", key}); ok && known[id] == nil && !configured[id] {
			saved, _ := r.readHistory(key)
			runs = append(runs, saved.Runs...)
		}
	}

	for i := range runs {
		runs[i].Output = "" // not needed, and possibly large
	}
	return runs
}
