package legion

import (
	"fmt"
	"time"

	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/internal/sys/clock"
	"github.com/cohortd/cohort/legion/lease"
)

// minLaunchTimeout is how long the launch of a guardian may take, unless the lease is longer. It does not include the wait
// in the StartQueue or the lord hooks.
const minLaunchTimeout = 10 * time.Second

// launch is a call of lease.WorkloadStarter.Start that has not returned.
type launch struct {
	since clock.Reading
	// timeout is at least the duration of the lease. The guardian's deadline has therefore passed when the launch is given
	// up, and it runs nothing if it starts later.
	timeout time.Duration
}

// overdue reports whether the launch has taken too long. l may be nil.
func (l *launch) overdue(now clock.Reading) bool {
	return l != nil && now.MinSince(l.since) > l.timeout
}

// stuckReason returns why this node cannot run the legion's daemons now, or "". The usual cause is a hung file system.
func (l *Legion) stuckReason(now clock.Reading, s lord.State) string {
	r := &l.run
	switch own := l.launch.Load(); {
	case r.sweeping:
		return "a process of its previous run is still alive after SIGKILL"
	case own.overdue(now):
		return fmt.Sprintf("its guardian has not started within %v", own.timeout)
	case l.stopOverdue(now, s):
		return "its daemons or unlord hooks have not stopped in time"
	case r.workload == nil && l.deps.StartQueue.blocked(now):
		return "the guardian of another legion has not started"
	}
	return ""
}

// stopOverdue reports whether a stop has exceeded the time after which the granter revokes a handover (R16). The granter
// does not see a stop that the holder began on its own, such as that of a reload.
func (l *Legion) stopOverdue(now clock.Reading, s lord.State) bool {
	r := &l.run
	h := r.holder
	if h.Phase() != lease.Stopping || r.workload == nil || r.lostEpoch != h.Epoch() {
		return false
	}

	unlordTime := l.cfg.unlordTime()
	if h.Renewing() {
		// The reservation also covers the hooks from before a reload. It is unlimited with BlockOnStopFailure.
		unlordTime = max(s.UnlordTime, l.cfg.reservedUnlordTime())
	}
	return now.MinSince(r.lostAt)-h.Timing().StopGrace-lease.RevokeMargin > unlordTime
}

// giveUpIfStuck updates the reason for which this node is stuck. A stuck holder stops renewing, so its lease expires as if
// the node were partitioned.
func (l *Legion) giveUpIfStuck(now clock.Reading, s lord.State) {
	r := &l.run
	if r.sweeping && !l.deps.Sweeping() {
		r.sweeping = false
		l.readSweptFailure()
	}

	reason := l.stuckReason(now, s)
	switch {
	case reason == r.stuck:
	case reason == "":
		l.log.Info("this node is no longer stuck")
	default:
		l.log.Error("this node is stuck and cannot be lord; check for a hung file system", "reason", reason)
	}
	r.stuck = reason

	h := r.holder
	if reason == "" || !h.HasWorkload() || !h.Renewing() {
		return
	}
	if l.deps.RecordRenewalFailure != nil {
		l.deps.RecordRenewalFailure(h.Epoch(), reason)
	}
	l.executeActions(h.GiveUp(reason))
}

// readSweptFailure adopts the unlord failure that the sweep has found, if any.
func (l *Legion) readSweptFailure() {
	if l.deps.SweptFailure != nil {
		l.run.standing.unlord = l.deps.SweptFailure()
	}
}
