package legion

import (
	"time"

	"github.com/cohortd/cohort/internal/sys/clock"
	"github.com/cohortd/cohort/legion/lease"
)

// OrphanWorkload is a workload that ends its epoch if a daemon crashes and leaves processes that it cannot attribute.
type OrphanWorkload interface {
	lease.Workload
	// LeftOrphans reports whether the workload stops for that reason. It does not block, and is valid once Ended is closed.
	LeftOrphans() bool
}

// Failed runs are counted within an epoch, so they never add up to a crash loop if each of them ends the epoch. Such epochs
// are counted here instead, with the same limits. A loop counts as a failed lord hook: the node is suspended, for longer
// each time, and another member takes over.
const (
	crashLoopEpochs  = 3
	stableEpoch      = time.Minute
	crashLoopFailure = "a daemon is in a crash loop and leaves orphans"
)

func leftOrphans(w lease.Workload) bool {
	o, ok := w.(OrphanWorkload)
	return ok && o.LeftOrphans()
}

// reportWorkloadStopping notifies the holder that the workload has begun to stop.
func (l *Legion) reportWorkloadStopping(now clock.Reading, epoch uint64, w lease.Workload) {
	r := &l.run
	if !leftOrphans(w) {
		r.crashedEpochs = 0
		l.executeActions(r.holder.OnWorkloadStopping(now, epoch))
		return
	}

	r.crashedEpochs++
	if time.Since(l.lordCtx.Load().since) >= stableEpoch {
		r.crashedEpochs = 0
	}
	l.executeActions(r.holder.OnOrphansLeft(now, epoch))
}

// inCrashLoop reports whether w, which is down, is at least the third short epoch in a row that orphans have ended.
func (l *Legion) inCrashLoop(w lease.Workload) bool {
	return leftOrphans(w) && l.run.crashedEpochs >= crashLoopEpochs
}
