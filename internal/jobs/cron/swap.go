package cron

import (
	"slices"
	"time"

	"github.com/cohortd/cohort/cachefsm/lord"
)

// This file replaces the jobs of a running Runner.
//
// A run keeps the definition with which it started. All definitions with one jobID share their progress, so an edit that keeps
// the ID cannot repeat a scheduled time; edits.go handles the other edits. A job whose ID is no longer configured is retired:
// it starts nothing, but its runs continue and record their outcome.

// SetJobs replaces the configured jobs, and loads the history of the new ones. Calls must not overlap.
func (r *Runner) SetJobs(jobs []Job) {
	known := r.jobsInMemory()

	// The disk may be slow, so it is read without r.mu. Nothing writes the files of the jobs that are not known.
	removedRuns := r.loadRemoved(known, jobs)
	var next []*jobState
	for _, job := range jobs {
		j := &jobState{Job: job, key: job.Key(), progress: &progress{}}
		if old := known[j.id()]; old != nil {
			j.progress = old.progress
		} else {
			r.load(j)
		}
		next = append(next, j)
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	now := time.Now()
	previous := r.configured
	r.configured = map[jobID]bool{}
	for _, j := range next {
		r.configured[j.id()] = true
	}

	r.retired = nil
	for id, j := range known {
		if !r.configured[id] {
			r.retired = append(r.retired, j)
		}
	}

	for _, j := range next {
		if old := known[j.id()]; old != nil {
			j.continueFrom(old, now)
		}
		if !previous[j.id()] {
			j.predecessors = r.predecessorsOf(j)
		}
	}

	r.jobs = next
	r.removedRuns = removedRuns
	r.loaded = now
	r.pollSoon()
}

// jobsInMemory returns the configured jobs, and the retired ones whose records are not final yet.
func (r *Runner) jobsInMemory() map[jobID]*jobState {
	r.mu.Lock()
	defer r.mu.Unlock()
	known := map[jobID]*jobState{}
	for j := range r.allJobs {
		if r.configured[j.id()] || j.busy || len(j.active) > 0 || j.saveFailed.Load() {
			known[j.id()] = j
		}
	}
	return known
}

// allJobs yields the configured jobs and the retired ones. The caller holds r.mu.
func (r *Runner) allJobs(yield func(*jobState) bool) {
	for _, list := range [][]*jobState{r.jobs, r.retired} {
		for _, j := range list {
			if !yield(j) {
				return
			}
		}
	}
}

// continueFrom adapts the progress that j shares with its previous definition old. The caller holds r.mu.
func (j *jobState) continueFrom(old *jobState, now time.Time) {
	j.idle = idlePeriod{}
	j.after = time.Time{}
	j.unsaved = false
	if j.scheduleID() == old.scheduleID() {
		return
	}

	// The job has not missed the times of a schedule that it did not have. For a legion's job, setSchedule records that.
	j.since = time.Time{}
	if recent := now.Add(-startWindow - j.Jitter); !j.last.IsZero() && j.last.Before(recent) {
		j.last = recent
	}
}

// predecessorsOf returns the retired jobs of which the added job j may be an edit. An edit may have changed the command or
// the derived name, so either one identifies the job. The caller holds r.mu.
func (r *Runner) predecessorsOf(j *jobState) (all []*progress) {
	for _, old := range r.retired {
		if old.Name != j.Name && old.Command != j.Command {
			continue
		}

		for _, p := range append(slices.Clone(old.predecessors), old.progress) {
			if len(p.active) > 0 && p != j.progress && !slices.Contains(all, p) {
				all = append(all, p)
			}
		}
	}
	return all
}

// awaitsRetiredClaim reports whether a retired job of a legion is claiming a run that its records do not show yet. Until they
// do, runBeforeEdit cannot tell whether that time needs a run. The caller holds r.mu.
func (r *Runner) awaitsRetiredClaim(legion string) bool {
	return slices.ContainsFunc(r.retired, func(j *jobState) bool {
		isUnrecorded := func(run lord.Run) bool { return !slices.ContainsFunc(r.state(j).Runs, run.SameClaim) }
		return j.Legion == legion && (j.busy || slices.ContainsFunc(j.active, isUnrecorded))
	})
}

// isActive reports whether this binary has claimed run for a job of a legion, and has not finished it. The caller holds r.mu.
func (r *Runner) isActive(id jobID, run lord.Run) bool {
	for j := range r.allJobs {
		if j.id() == id {
			return slices.ContainsFunc(j.active, run.SameClaim)
		}
	}
	return false
}
