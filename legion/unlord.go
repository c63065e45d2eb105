package legion

import (
	"errors"
	"maps"

	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/legion/lease"
)

// ErrBlocked means that a handover cannot finish, because an unlord hook fails and the legion has BlockOnStopFailure.
var ErrBlocked = errors.New("an unlord hook failed, and legion-on-stop-failure is block; fix the cause or run `cohort legion clear`")

// UnlordWorkload is a workload that runs unlord hooks and retries those that fail. No method blocks.
type UnlordWorkload interface {
	lease.Workload
	// UnlordFailure describes a failed hook. It returns "" until all hooks have run once, and once they have succeeded.
	UnlordFailure() string
	// Abandon kills the hooks and ends the retries. The outcome then counts the hooks as undone.
	Abandon()
}

// blocks reports whether the holder keeps the lease while an unlord hook fails.
func (c Config) blocks() bool { return c.BlockOnStopFailure && len(c.Unlord) > 0 }

// pollUnlord reports whether an unlord hook of the current workload is failing, and has the standing keeper replicate
// any change.
func (l *Legion) pollUnlord() bool {
	w, ok := l.run.workload.(UnlordWorkload)
	if !ok {
		return false
	}

	k := &l.run.standing
	latest := lord.UnlordResult{Epoch: l.run.holder.Epoch(), Failure: w.UnlordFailure()}
	switch {
	case !latest.Supersedes(k.unlord):
	case latest.Failure != "":
		k.unlord = latest
		l.log.Error("unlord hook failed",
			"epoch", latest.Epoch, "reason", latest.Failure,
			"blocks_next_lord", l.cfg.blocks() && !l.run.shuttingDown && l.run.holder.Renewing())
	case latest.Epoch == k.unlord.Epoch:
		k.unlord = latest
		l.log.Info("unlord hooks succeeded on retry", "epoch", latest.Epoch)
	}
	return latest.Failure != ""
}

// unlordFailures returns the unresolved failures by node ID, including one of this node that is not committed yet.
func (l *Legion) unlordFailures(s lord.State) map[string]lord.UnlordResult {
	out := map[string]lord.UnlordResult{}
	maps.Copy(out, s.Standing.Unlord)
	if own := l.run.standing.unlord; own.Supersedes(out[l.deps.ID]) {
		out[l.deps.ID] = own
	}
	maps.DeleteFunc(out, func(_ string, r lord.UnlordResult) bool { return r.Failure == "" })
	return out
}
