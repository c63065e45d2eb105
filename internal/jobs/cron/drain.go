package cron

import (
	"slices"

	"github.com/cohortd/cohort/cachefsm/lord"
)

// drain is the wait of a legion's handover for its runs. It first waits for those that were in progress when it was requested.
// Jobs start as usual meanwhile, so that one long run does not suspend all schedules. It then holds the jobs, because a legion
// with overlapping jobs would never be idle, and waits for the runs that have started since.
//
// The legion limits the whole wait. A node that is not lord starts none of its jobs anyway, so that also ends the hold.
type drain struct {
	first   map[jobID][]lord.Run // copies of progress.active
	holding bool                 // the first runs have finished, and no run may start
	release func()               // nil once it has been called
}

// reasonDrain is the reason for a time that was missed while a drain held the job.
const reasonDrain = "a drain of the lord held it while other jobs finished"

// Drain calls release when no job of a legion is running and none will start, which may be at once. It returns the names of
// the running jobs. Once those have finished, due runs are left to the next lord. release must not block or call the Runner.
func (r *Runner) Drain(legion string, release func()) (jobs []string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	d := &drain{first: map[jobID][]lord.Run{}, release: release}
	for j := range r.allJobs {
		if j.Legion == legion && r.running(j) > 0 {
			d.first[j.id()] = slices.Clone(j.active)
			jobs = append(jobs, j.Name)
		}
	}

	r.drains[legion] = d
	r.advanceDrains()
	return jobs
}

// CancelDrain reverses Drain. Its function release is not called afterwards.
func (r *Runner) CancelDrain(legion string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.drains, legion)
}

// DelaysDrain reports whether the drain of a legion is waiting for a run.
func (r *Runner) DelaysDrain(legion string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	d := r.drains[legion]
	return d != nil && d.release != nil
}

// isHeld reports whether a drain keeps the jobs of a legion from starting. The caller holds r.mu.
func (r *Runner) isHeld(legion string) bool {
	d := r.drains[legion]
	return d != nil && d.holding
}

// advanceDrains ends the waits whose runs have finished. The caller holds r.mu.
func (r *Runner) advanceDrains() {
	for legion, d := range r.drains {
		if d.release == nil || r.deps.Inherited(Job{Legion: legion}) > 0 {
			continue
		}

		var running []string
		awaitsFirst := false
		for j := range r.allJobs {
			if j.Legion != legion || len(j.active) == 0 {
				continue
			}
			isFirst := func(run lord.Run) bool { return slices.ContainsFunc(d.first[j.id()], run.SameClaim) }
			awaitsFirst = awaitsFirst || slices.ContainsFunc(j.active, isFirst)
			running = append(running, j.Name)
		}

		switch {
		case len(running) == 0:
			d.holding = true
			d.release()
			d.release = nil
		case !awaitsFirst && !d.holding:
			d.holding = true
			r.deps.Log.Info("drain starts no more cron jobs, and waits for those that are running", "legion", legion, "jobs", running)
		}
	}
}
