package legion

import (
	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/internal/sys/clock"
	"github.com/cohortd/cohort/legion/lease"
)

// Verdict is the combined state of a member's required checks, or of its role checks. It is that of the worst check.
type Verdict uint8

// Verdicts, from best to worst. The values are sent in announcements and must not change.
const (
	// Passed means that every such check is healthy, or that there is none.
	Passed Verdict = 0
	// Undecided means that a check is neither healthy nor unhealthy yet. The member cannot become lord, but a lord continues.
	Undecided Verdict = 1
	// Failed means that a check is unhealthy. The member cannot become lord, and a lord steps down.
	Failed Verdict = 2
)

// The details of a lease.DoLoseLordship action that a check caused.
const (
	detailRequiredCheck = "a required legion-check failed"
	detailRoleCheck     = "the role check no longer passes"
)

// Unfit reports whether the member is ineligible because of a required check or a role check, or because it is stuck, is
// barred or awaits a move. A lord remains a candidate until it steps down. It would otherwise lose the votes that it needs while
// a check is undecided or the legion is paused.
//
// The member enforces its own verdict, because the announcements that the granter sees can be stale or lost. Checks are not
// required by default, because one broken check would then stop the service everywhere.
func (m Member) Unfit() bool {
	return (m.Health.verdict() != Passed || m.Stuck || m.AwaitsMove || m.Barred) && !m.Lord
}

// enforceRequiredChecks gives up an offer or a lease that this node's required checks do not allow. The granter cannot
// ensure that, because announcements may be stale or lost. It runs before the queued events, because the reply to a
// renewal may start the workload.
func (l *Legion) enforceRequiredChecks(now clock.Reading, paused bool) {
	r := &l.run
	h := r.holder
	health := l.health(0)
	verdict := health.verdict()
	actions := h.CheckDeadlines(now, nil)

	switch {
	case h.Phase() == lease.Accepting && verdict != Passed:
		actions = h.StopGracefully(lord.Declined, "offer declined", actions)
	case h.Phase() != lease.Lord, paused:
		r.requiredWait = handoverWait{}
	case verdict == Failed, r.requiredWait.epoch == h.Epoch(): // a recovery during the wait does not cancel it
		r.requiredWait = r.requiredWait.continued(h.Epoch(), now)
		if verdict == Failed {
			r.requiredDetail = health.stepDownDetail()
		}
		if now.MaxSince(r.requiredWait.since) >= checkSettleTime {
			actions = h.StopGracefully(lord.Planned, r.requiredDetail, actions)
		}
	}
	l.executeActions(actions)
}

// stepDownDetail returns why a lord whose verdict is Failed steps down.
func (h Health) stepDownDetail() string {
	if h.Required == Failed {
		return detailRequiredCheck
	}
	return detailRoleCheck
}

// AwaitedMember returns a member that could be elected if it were not unfit. ok is false if there is none, or if
// another member is eligible. It prefers a member whose role check passes, and then the last lord, whose failure
// explains more than that of a replica or a barred member.
func (v *View) AwaitedMember() (awaited Member, ok bool) {
	if v.Best != "" {
		return Member{}, false
	}

	for _, m := range v.Members {
		waits := m.Unfit() && m.live() && !m.Arbiter() && !m.Draining
		winsTie := m.Health.Role == awaited.Health.Role && (m.ID == v.lastHolder || awaited.Barred)
		if waits && (!ok || m.Health.Role < awaited.Health.Role || winsTie) {
			awaited = m
			ok = true
		}
	}
	return awaited, ok
}
