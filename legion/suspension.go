package legion

import (
	"cmp"
	"fmt"
	"time"

	"github.com/cohortd/cohort/internal/sys/clock"
	"github.com/cohortd/cohort/legion/lease"
)

// describeFailure names the lord hook that failed, for State.LastFailure. It omits the command, which may contain a
// password.
func (c Config) describeFailure(o lease.WorkloadOutcome) string {
	if o.FailedHook < 1 || o.FailedHook > len(c.LordNames) { // for example, a floating IP could not be added
		return ""
	}
	return fmt.Sprintf("lord hook %d (%s) failed: %s", o.FailedHook, c.LordNames[o.FailedHook-1], o.Failure)
}

// suspendedFor returns how long each suspended node stays ineligible, by ID.
func (g *granter) suspendedFor(now clock.Reading) (left map[string]time.Duration) {
	for id := range g.excluded.suspended {
		if left == nil {
			left = map[string]time.Duration{}
		}
		left[id] = g.suspension(g.failures[id].count) - now.MinSince(g.failures[id].at)
	}
	return left
}

// NextAttempt returns the time until the first suspension ends among the members that could otherwise be lord. It
// returns 0 if a member is eligible now, or if none is waiting for that.
func (v *View) NextAttempt() (wait time.Duration) {
	for _, m := range v.Members {
		if left := v.suspendedFor[m.ID]; v.Best == "" && left > 0 && m.live() && !m.Arbiter() && !m.Draining && !m.Unfit() {
			wait = min(cmp.Or(wait, left), left)
		}
	}
	return roundUp(wait)
}

// roundUp rounds a remaining time up to whole seconds.
func roundUp(d time.Duration) time.Duration { return (d + time.Second - 1).Truncate(time.Second) }
