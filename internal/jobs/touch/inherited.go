package touch

import (
	"slices"

	"github.com/cohortd/cohort/daemons"
)

// Inheritance finds the commands that have kept running through a reload or an upgrade, so that no new run overlaps them.
type Inheritance struct {
	Jobs       func() []daemons.UnfinishedJob // returns the running jobs that a previous binary started
	Configured []File                         // all entries that run a command
}

// Runs returns the number of inherited runs of f's command. A run for the same file with a command that is no longer
// configured counts too, because the reload may have edited the command.
func (in Inheritance) Runs(f File) (n int) {
	for _, job := range in.Jobs() {
		if !slices.Contains(job.Env, touchedVariable+f.Path) {
			continue
		}

		configured := slices.ContainsFunc(in.Configured, func(o File) bool { return o.Path == f.Path && o.Command == job.Command })
		if job.Command == f.Command || !configured {
			n++
		}
	}
	return n
}
