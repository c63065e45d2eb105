package touch

import (
	"context"
	"errors"
	"log/slog"
	"time"

	"github.com/cohortd/cohort/daemons"
)

// commands runs the commands of files.
type commands struct {
	run   func(context.Context, daemons.Job) daemons.Outcome
	limit time.Duration // for each; 0: none
	log   *slog.Logger
}

// command runs the command of a file once. It is false when it did not begin and another program of this node is to do that.
func (c *commands) command(ctx context.Context, f File, event string) (begun bool) {
	log := c.log.With("file", f.Path, "event", event)
	log.Info("file touched, its command runs", "where", f.Where) // the command may have a password in it
	o := c.run(ctx, daemons.Job{
		Name: "touch " + f.Path, Command: f.Command, Legion: f.Legion, Limit: c.limit,
		Env: []string{"COHORT_TOUCHED=" + f.Path, "COHORT_EVENT=" + event},
	})
	switch {
	case errors.Is(o.Err, daemons.ErrNotBegun):
		return false
	case errors.Is(o.Err, daemons.ErrNextLord):
		log.Debug("its command is the lord's, which this node is not", "legion", f.Legion)
	case errors.Is(o.Err, daemons.ErrGoesOn):
		log.Info("command of a touched file goes on under the next program")
	case o.Err != nil && ctx.Err() != nil:
		log.Info("command of a touched file was ended with the node")
		return o.Took > 0
	case o.Code == 0 && o.Err == nil:
		log.Info("command of a touched file ended", "how", o.String(), "took", o.Took)
	default:
		log.Warn("command of a touched file failed", "how", o.String(), "took", o.Took)
	}
	return true
}
