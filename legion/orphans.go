package legion

import (
	"time"

	"github.com/cohortd/cohort/internal/sys/clock"
	"github.com/cohortd/cohort/legion/lease"
)

// OrphanWorkload is a workload that ends its epoch if a daemon exits and leaves processes that it cannot attribute.
type OrphanWorkload interface {
	lease.Workload
	// WaitedForOrphans reports whether the workload stops for that reason, and since when it had waited for those processes.
	// It does not block, and is valid once Ended is closed.
	WaitedForOrphans() (since time.Time, ok bool)
}

// Failed runs are counted within an epoch, so they never add up to a crash loop if each of them ends the epoch. Such epochs
// are counted here instead, with the same limits. The next epoch then begins with failed daemons, which has the effects of
// any other crash loop: the node is held down, and hands over if there is a healthy member.
const (
	crashLoopEpochs  = 3
	stableEpoch      = time.Minute
	crashLoopFailure = "a daemon is in a crash loop and leaves orphans"
)

// reportWorkloadStopping notifies the holder that the workload has begun to stop.
func (l *Legion) reportWorkloadStopping(now clock.Reading, epoch uint64, w lease.Workload) {
	var exitedAt time.Time
	leftOrphans := false
	if o, ok := w.(OrphanWorkload); ok {
		exitedAt, leftOrphans = o.WaitedForOrphans()
	}
	if !leftOrphans {
		l.executeActions(l.run.holder.OnWorkloadStopping(now, epoch))
		return
	}

	// The wait for the orphans is not uptime. A long stop grace would otherwise make every epoch stable.
	if current := l.lordCtx.Load(); exitedAt.Sub(current.since) < stableEpoch {
		l.run.crashedEpochs = current.crashedBefore + 1
	}
	l.executeActions(l.run.holder.OnOrphansLeft(now, epoch))
}

// takeCrashedEpochs returns the number of short epochs in a row that orphans have ended just before a new one, and resets it.
// They do not count if the node has not been lord for a while.
func (l *Legion) takeCrashedEpochs() int {
	r := &l.run
	count := r.crashedEpochs
	r.crashedEpochs = 0
	if count == 0 || l.deps.Clock.Now().MaxSince(r.lostAt) >= r.holder.Timing().StopGrace+stableEpoch {
		return 0
	}
	return count
}

// inCrashLoop reports whether epoch follows a crash loop on this node, and has not proved stable yet.
func (l *Legion) inCrashLoop(epoch uint64) bool {
	current := l.lordCtx.Load()
	if current == nil || current.epoch != epoch {
		return false
	}
	return current.crashedBefore >= crashLoopEpochs && time.Since(current.since) < stableEpoch
}
