package touch

import (
	"context"
	"errors"
	"log/slog"
	"time"

	"github.com/cohortd/cohort/daemons"
)

// touchedVariable precedes the path of the file in the environment of its command.
const touchedVariable = "COHORT_TOUCHED="

// Executor runs commands for a Watcher or a ClusterRunner.
type Executor struct {
	// Run runs a command, and returns when it has exited.
	Run func(context.Context, daemons.Job) daemons.JobResult
	// Inherited returns how many runs of a file's command a previous binary has left running. It may be nil.
	Inherited func(File) int
}

// commandRunner runs the commands of touched files.
type commandRunner struct {
	executor Executor
	timeout  time.Duration // timeout per command; 0 means none
	log      *slog.Logger
}

func (c *commandRunner) inheritedRuns(f File) int {
	if c.executor.Inherited == nil {
		return 0
	}
	return c.executor.Inherited(f)
}

// runCommand runs the file's command once. It returns false if the command did not start and must be left to the next
// binary or the next start of this node.
func (c *commandRunner) runCommand(ctx context.Context, f File, event string) (started bool) {
	log := c.log.With("file", f.Path, "event", event)
	log.Info("file touched; running its command", "where", f.Where) // do not log the command: it may contain a password
	o := c.executor.Run(ctx, daemons.Job{
		Name: "touch " + f.Path, Command: f.Command, Legion: f.Legion, Timeout: c.timeout,
		Env: []string{touchedVariable + f.Path, "COHORT_EVENT=" + event},
	})

	switch {
	case errors.Is(o.Err, daemons.ErrUpgrading):
		return false
	case errors.Is(o.Err, daemons.ErrDeferredToNextLord):
		log.Debug("skipping touch command: this node is not the lord", "legion", f.Legion)
	case errors.Is(o.Err, daemons.ErrStillRunning):
		log.Info("touch command keeps running under the new binary")
	case o.Err != nil && ctx.Err() != nil:
		log.Info("touch command stopped by node shutdown")
		return o.Duration > 0
	case o.Code == 0 && o.Err == nil:
		log.Info("touch command finished", "result", o.String(), "duration", o.Duration)
	default:
		log.Warn("touch command failed", "result", o.String(), "duration", o.Duration)
	}
	return true
}
