package legion

import (
	"time"

	"github.com/cohortd/cohort/cachefsm/history"
	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/internal/sys/clock"
	"github.com/cohortd/cohort/legion/lease"
)

// KnownLord is the lord that a node last reported. ID is empty if the legion had none.
type KnownLord struct {
	ID    string `json:"id"`
	Epoch uint64 `json:"epoch"`
}

// changeReporter decides which changes of the local lease state are news. A node that starts or joins first
// replays the log, and passes through lords that are long gone.
type changeReporter struct {
	target   *lord.State // the committed lease after this node started; nil until it has been read
	caughtUp bool
	known    *KnownLord // nil until the first report of this incarnation
}

// progress orders the states of one epoch.
func progress(p lord.Phase) int {
	switch p {
	case lord.Offered:
		return 0
	case lord.Vacant:
		return 2
	}
	return 1
}

// observe reports whether the lord has changed, or whether it is the first one that this node learns of.
func (c *changeReporter) observe(s lord.State, current KnownLord) (changed, first bool) {
	t := c.target
	behindTarget := t == nil || s.Epoch < t.Epoch || (s.Epoch == t.Epoch && progress(s.Phase) < progress(t.Phase))
	if !c.caughtUp && behindTarget {
		return false, false
	}

	if c.known == nil && c.target.Epoch == 0 { // the legion had never had a lord, so its first one is news
		c.known = &KnownLord{}
	}

	old := c.known
	c.caughtUp = true
	if old != nil && old.ID == current.ID && (current.ID == "" || old.Epoch == current.Epoch) {
		return false, false
	}
	c.known = &KnownLord{current.ID, current.Epoch}
	return old != nil, old == nil
}

// readCommittedLease fetches the state that the local replica must reach before its changes are news.
func (l *Legion) readCommittedLease() {
	r := &l.run
	if l.deps.CommittedState == nil {
		r.changes.target = &lord.State{}
		return
	}

	r.wg.Go(func() {
		for {
			if s, err := l.deps.CommittedState(r.workCtx); err == nil {
				l.post(func(clock.Reading) { r.changes.target = &s })
				return
			}
			select {
			case <-time.After(proposeRetry):
			case <-r.workCtx.Done():
				return
			}
		}
	})
}

// reportLord logs and counts a change of lord.
func (l *Legion) reportLord(s lord.State, v *View) {
	changed, first := l.run.changes.observe(s, KnownLord{v.Lord, v.Epoch})
	if !changed && !first {
		return
	}

	name := v.Lord
	if m, ok := v.Member(v.Lord); ok && m.Name != "" {
		name = m.Name
	}
	if changed {
		l.stats.changes.Add(1)
	}
	switch {
	case name == "" && l.deps.Gate != nil:
		l.log.Info("no node of this cluster is lord", "last_epoch", v.Epoch)
	case name == "":
		l.log.Info("legion has no lord", "last_epoch", v.Epoch, "votes", v.Votes)
	case first:
		l.log.Info("current lord", "lord", name, "epoch", v.Epoch)
	default:
		l.log.Info("lord changed", "lord", name, "epoch", v.Epoch, "votes", v.Votes)
	}
}

// Details of a lease.DoLoseLordship action that determine the cause in the event history.
const (
	detailReconfigured = "daemon or hook configuration changed"
)

// ownCause returns the cause of a lost lordship that only the lord knows, or "".
func (l *Legion) ownCause(detail string) history.Cause {
	switch {
	case detail == lease.DetailQuit && l.run.shuttingDown:
		return history.Shutdown
	case detail == lease.DetailQuit:
		return history.Drained
	case detail == detailRequiredCheck:
		return history.CheckFailed
	case detail == detailRoleCheck:
		return history.RoleChanged
	case detail == detailGateClosed:
		return l.gateCause()
	case detail == lease.DetailGuardianExit:
		return history.GuardianExit
	case detail == detailReconfigured:
		return history.Reconfigured
	}
	return ""
}

// releaseCause returns the cause that a Release carries for the event history, or "".
func (l *Legion) releaseCause(a lease.Action) history.Cause {
	switch {
	case a.Incarnation != l.deps.Incarnation:
		return history.Restart
	case a.Reason == lord.Failed:
		return history.Cause(l.run.hookFailure)
	case a.Epoch == l.run.lostEpoch:
		return l.run.lostCause
	}
	return ""
}
