package legion

import (
	"context"
	"time"

	"github.com/cohortd/cohort/internal/sys/clock"
)

// BeginWork registers work that acts as lord in this process. ctx is that of [Legion.Lordship], and ok is false if the node is
// not lord. Otherwise the caller must call end once. A planned handover waits for that call, until stop-grace after the
// cancellation of ctx. A lost lease does not wait (R15).
func (l *Legion) BeginWork() (ctx context.Context, end func(), ok bool) {
	current := l.lordCtx.Load()
	if current == nil {
		return nil, nil, false
	}

	// Count before the check. The event loop cancels the context before it reads the count, so it misses no work.
	current.work.Add(1)
	if !l.IsLord() || current.ctx.Err() != nil {
		current.work.Add(-1)
		return nil, nil, false
	}

	return current.ctx, func() {
		current.work.Add(-1)
		l.wake()
	}, true
}

// reportWorkloadDown passes the outcome of a workload that is down to the holder, which then releases the lease. In a planned
// stop it postpones that while work of BeginWork remains, and returns for how long at most. The holder renews meanwhile.
func (l *Legion) reportWorkloadDown(now clock.Reading) (postponed time.Duration) {
	r := &l.run
	if r.outcome == nil {
		return 0
	}

	outcome := *r.outcome
	mayWait := outcome.Undone && r.holder.InPlannedStop()
	left := r.holder.Timing().StopGrace - now.MaxSince(r.lostAt)
	if mayWait && left > 0 && l.lordCtx.Load().work.Load() > 0 {
		return left
	}

	r.outcome = nil
	epoch := r.holder.Epoch() // does not change while the holder has a workload
	l.executeActions(r.holder.OnWorkloadDown(now, epoch, outcome))
	if outcome.Expired {
		l.recordGuardianExpiry(epoch)
	}
	l.wake() // the holder's next step sends the Release
	return 0
}
