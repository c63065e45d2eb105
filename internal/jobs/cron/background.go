package cron

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/internal/host"
)

// BackgroundRun is a run whose command has exited, and of which only background work remains.
type BackgroundRun struct {
	Env       []string `json:"env"`       // that of its RunRequest
	Processes []string `json:"processes"` // such as "sleep (pid 12)", without arguments
}

// backgroundMethod returns the named job's background runs on the called node.
var backgroundMethod = host.Method[string, []BackgroundRun]{Name: "cron.background", Timeout: 500 * time.Millisecond}

// Prefixes of the errors that background work causes. A list of processes follows.
const (
	reasonBackground = "background work of an earlier run was still in progress: "
	reasonOverdue    = "timed out waiting for background work: "
)

const leftoverAdvice = "make the job stop them before it exits, or start them with setsid"

// BackgroundRemedy returns the advice for a run that waits for its background work on node.
func BackgroundRemedy(node string) string {
	return "if these processes are not needed, kill those that still run on " + node + ", and " + leftoverAdvice
}

// remedyFor returns the advice for a run that has failed because of background work, or "" for any other run.
func remedyFor(run lord.Run) string {
	switch {
	case strings.HasPrefix(run.Error, reasonBackground):
		return BackgroundRemedy(run.Node)
	case strings.HasPrefix(run.Error, reasonOverdue):
		return "if these processes are not needed, " + leftoverAdvice + "; otherwise allow more time with harakiri"
	}
	return ""
}

// processesOf returns the processes of all runs, in a stable order. It sorts runs.
func processesOf(runs []BackgroundRun) (names []string) {
	slices.SortFunc(runs, func(a, b BackgroundRun) int { return slices.Compare(a.Processes, b.Processes) })
	for _, run := range runs {
		names = append(names, run.Processes...)
	}
	return names
}

// listProcesses joins as many names as fit into the error of a replicated run.
func listProcesses(names []string) string {
	const maxListed = 5
	if len(names) > maxListed {
		return strings.Join(names[:maxListed], ", ") + ", and more"
	}
	return strings.Join(names, ", ")
}

// noteBlockers updates j.blockers, unless its first process remains. Missed times share a record only if their errors are
// equal, so the changing children of a script would otherwise fill the history.
func (j *jobState) noteBlockers(names []string) {
	unchanged := len(j.blockers) > 0 && slices.Contains(names, j.blockers[0])
	if len(names) > 0 && !unchanged {
		j.blockers = names
	}
}

// stillRunningError explains that earlier runs prevent a manual run.
func (r *Runner) stillRunningError(j *jobState) error {
	names := processesOf(r.deps.Background(j.Job))
	if len(names) == 0 {
		return errors.New("it is still running")
	}
	return fmt.Errorf("its background work is still running: %s; %s", listProcesses(names), BackgroundRemedy(r.deps.Node))
}

// fetchBackground returns a job's background runs on this node, or on the lord of its legion. runs is the job's history.
func (r *Runner) fetchBackground(ctx context.Context, h *host.Host, j Job, runs []lord.Run) []BackgroundRun {
	if j.Legion == "" {
		return r.deps.Background(j)
	}

	lease := r.deps.Leases.State(j.Legion)
	inProgress := slices.ContainsFunc(runs, func(run lord.Run) bool { return run.Outcome == lord.RunRunning && run.Epoch == lease.Epoch })
	if !inProgress || lease.Phase == lord.Vacant {
		return nil
	}

	background, _ := callForJob(ctx, h, backgroundMethod, lease.Holder, j) // the history must be readable while the lord is down
	return background
}

// backgroundOf returns the processes for which run, one of runs, is waiting. Concurrent manual runs have the same
// environment, so they share one list, once all their commands have exited.
func (j Job) backgroundOf(run lord.Run, runs []lord.Run, background []BackgroundRun) []string {
	if run.Outcome != lord.RunRunning {
		return nil
	}

	alike := 0
	for _, other := range runs {
		if other.Outcome == lord.RunRunning && other.Scheduled.Equal(run.Scheduled) {
			alike++
		}
	}

	matching := slices.DeleteFunc(slices.Clone(background), func(b BackgroundRun) bool {
		return !slices.Equal(b.Env, j.env(run)) && !slices.Equal(b.Env, j.formerEnv(run))
	})
	if len(matching) < alike {
		return nil
	}
	return processesOf(matching)
}
