package cron

import (
	"slices"

	"github.com/cohortd/cohort/cachefsm/lord"
)

// drain is the wait of a legion's handover for the runs that were in progress when it was requested. Later runs do not
// extend it, because a legion with overlapping jobs would then never be handed over.
type drain struct {
	runs    map[*jobState][]lord.Run // a copy of jobState.active
	release func()                   // nil once it has been called
}

// Drain calls release when the runs of a legion's jobs that are now in progress have finished, or at once if there are
// none. It returns the names of those jobs. Other runs start as usual until then, and afterwards are left to the next lord.
// release must not block or call the Runner.
func (r *Runner) Drain(legion string, release func()) (jobs []string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	d := &drain{runs: map[*jobState][]lord.Run{}, release: release}
	for _, j := range r.jobs {
		if j.Legion == legion && r.running(j) > 0 {
			d.runs[j] = slices.Clone(j.active)
			jobs = append(jobs, j.Name)
		}
	}

	r.drains[legion] = d
	r.releaseDrains()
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

// handsOver reports whether the drain of a legion has been released. The caller holds r.mu.
func (r *Runner) handsOver(legion string) bool {
	d := r.drains[legion]
	return d != nil && d.release == nil
}

// releaseDrains releases each drain whose runs have finished. The caller holds r.mu.
func (r *Runner) releaseDrains() {
	for _, d := range r.drains {
		for j, runs := range d.runs {
			isActive := func(run lord.Run) bool { return slices.ContainsFunc(j.active, run.SameClaim) }
			if !slices.ContainsFunc(runs, isActive) && r.deps.Inherited(j.Job) == 0 {
				delete(d.runs, j)
			}
		}

		if len(d.runs) == 0 && d.release != nil {
			d.release()
			d.release = nil
		}
	}
}
