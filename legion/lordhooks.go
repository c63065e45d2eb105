package legion

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/internal/host"
	"github.com/cohortd/cohort/internal/sys/clock"
)

// This file lets a command wait for the lord hooks of a new lord, which run only after it has accepted the lease. The
// replicated state records their failure but not their success, so the command asks that node.

// HookWaiter is a lease.WorkloadStarter whose workloads can have lord hooks.
type HookWaiter interface {
	// AwaitLordHooks waits until the legion's current workload has set its floating IP addresses and run its lord hooks. It
	// returns false if the workload stops or ctx is done first.
	AwaitLordHooks(ctx context.Context, legion string) bool
}

const (
	// hookPoll is how long a call of lordHooksMethod waits for a result.
	hookPoll = 2 * time.Second
	// maxHookWait limits how long a request waits for lord hooks. Their own timeouts normally end the wait, but only the
	// new lord knows those.
	maxHookWait = 24 * time.Hour
	// maxSilence is how long a new lord may fail to reply, as it does during a reload.
	maxSilence = 30 * time.Second
	// oldLordWatch is how long a new lord that lacks lordHooksMethod must stay lord.
	oldLordWatch = 2 * time.Second
)

var lordHooksMethod = host.Method[lordHooksRequest, lordHooksReply]{Name: "legion.lord-hooks", Timeout: 2 * hookPoll}

type lordHooksRequest struct {
	Legion string `json:"legion"`
	Epoch  uint64 `json:"epoch"`
}

// lordHooksReply is the result of the lord hooks of an epoch. It is zero while there is none.
type lordHooksReply struct {
	Succeeded bool   `json:"succeeded"`
	Failure   string `json:"failure"`
}

// epochFailure describes why the workload of an epoch failed to start.
type epochFailure struct {
	epoch uint64
	text  string
}

// lordHookTime returns how long the lord hooks may take. It assumes at least one, because an arbiter need not have them.
func (c Config) lordHookTime() time.Duration {
	return time.Duration(max(len(c.Lord), 1)) * (c.HookTimeout + hookMargin)
}

// serveLordHooks is the handler of lordHooksMethod.
func (a Admin) serveLordHooks(ctx context.Context, _ string, req lordHooksRequest) (lordHooksReply, error) {
	l := a.member(req.Legion)
	if l == nil {
		return lordHooksReply{}, api.Errorf(api.NotFound, "the node is not a member of legion %s", req.Legion)
	}

	ctx, cancel := context.WithTimeout(ctx, hookPoll)
	defer cancel()
	for {
		changed := l.Changed()
		if f := l.startFailure.Load(); f != nil && f.epoch == req.Epoch {
			return lordHooksReply{Failure: f.text}, nil
		}
		if l.lordHooksSucceed(ctx, req.Epoch) {
			return lordHooksReply{Succeeded: true}, nil
		}

		select {
		case <-changed:
		case <-time.After(reconcileInterval):
		case <-ctx.Done():
			since := l.LordSince()
			if !since.IsZero() && time.Since(since) > l.cfg.lordHookTime()+api.HandoverTimeout { // as on a hung file system
				return lordHooksReply{Failure: "its lord hooks have not ended in time"}, nil
			}
			return lordHooksReply{}, nil
		}
	}
}

// lordHooksSucceed waits for the lord hooks if this node is lord of epoch, and reports whether they have succeeded.
func (l *Legion) lordHooksSucceed(ctx context.Context, epoch uint64) bool {
	if l.AssertLord(epoch) != nil {
		return false
	}
	if w, ok := l.deps.Starter.(HookWaiter); ok && !w.AwaitLordHooks(ctx, l.cfg.Name) {
		return false
	}
	return l.AssertLord(epoch) == nil
}

// awaitLordHooks waits until the lord hooks of the epoch of s have succeeded. confirmed is false if the lord runs a version
// that cannot report that, and no failure was seen.
func (a Admin) awaitLordHooks(ctx context.Context, s lord.State) (confirmed bool, err error) {
	for repliedAt := time.Now(); ; {
		ended := a.hasEnded(s) // before the call, whose reply then has the reason
		reply, err := lordHooksMethod.Call(ctx, a.Host, s.Holder, lordHooksRequest{Legion: s.Legion, Epoch: s.Epoch})
		if err == nil {
			repliedAt = time.Now()
		}

		switch {
		case errors.Is(err, host.ErrUnknownMethod):
			return a.watchOldLord(ctx, s)
		case reply.Succeeded:
			return true, nil
		case reply.Failure != "", ended:
			return false, a.startError(s, reply.Failure)
		case time.Since(repliedAt) > maxSilence, !clock.Sleep(ctx, reconcileInterval):
			return false, a.hooksPendingError(s)
		}
	}
}

// watchOldLord is like awaitLordHooks, for a lord that lacks lordHooksMethod. It detects a hook that fails within
// oldLordWatch. If the legion has daemons it also detects a later failure, because they start only after the hooks.
func (a Admin) watchOldLord(ctx context.Context, s lord.State) (confirmed bool, err error) {
	l := a.member(s.Legion)
	if l != nil && l.cfg.Valor > 0 && len(l.cfg.Lord) == 0 { // the candidates of a legion have the same hooks
		return true, nil
	}

	for start := time.Now(); !a.hasEnded(s); {
		starting := false
		if l != nil {
			m, _ := l.View().Member(s.Holder)
			starting = (!m.Lord || m.Health.Daemons == DaemonsStarting) && time.Since(start) < l.cfg.lordHookTime()
		}

		if !starting && time.Since(start) >= oldLordWatch {
			return false, nil
		}
		if !clock.Sleep(ctx, reconcileInterval) {
			return false, a.hooksPendingError(s)
		}
	}
	return false, a.startError(s, "")
}

// hasEnded reports whether the lease of s has been released or has expired.
func (a Admin) hasEnded(s lord.State) bool {
	now := a.State(s.Legion)
	return now.Epoch != s.Epoch || now.Phase == lord.Vacant || now.Blocked()
}

// startError reports that the lord of s has stopped without a success of its hooks. failure is "" if it is unknown.
func (a Admin) startError(s lord.State, failure string) error {
	return api.Errorf(api.Failed, "%s became lord of %s, but %s; see the log of %[1]s, and run `cohort legion` to find the current lord",
		a.Host.Name(s.Holder), s.Legion, cmp.Or(failure, "stopped before its lord hooks were known to have succeeded"))
}

func (a Admin) hooksPendingError(s lord.State) error {
	return api.Errorf(api.Failed, "%s is lord of %s, but its lord hooks are not known to have succeeded yet; see `cohort legion`",
		a.Host.Name(s.Holder), s.Legion)
}
