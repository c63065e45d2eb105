package legion

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/cohortd/cohort/internal/sys/clock"
	"github.com/cohortd/cohort/legion/lease"
)

// maxStartTime is the longest time for which a started guardian keeps its place in a StartQueue. A lord hook may take much
// longer, and must not hold up other legions.
const maxStartTime = 200 * time.Millisecond

// StartQueue bounds how many workloads of a node start at a time. Guardians have a higher scheduling priority than the node,
// so many that start at once would delay its renewals until the leases are lost.
type StartQueue struct {
	slots chan struct{}

	mu       sync.Mutex
	launches []*launch // of the workloads that have a slot
}

// NewStartQueue returns a queue that lets n workloads start at a time.
func NewStartQueue(n int) *StartQueue { return &StartQueue{slots: make(chan struct{}, n)} }

// blocked reports whether overdue launches occupy every slot. q may be nil.
func (q *StartQueue) blocked(now clock.Reading) bool {
	if q == nil {
		return false
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	inTime := func(l *launch) bool { return !l.overdue(now) }
	return len(q.launches) == cap(q.slots) && !slices.ContainsFunc(q.launches, inTime)
}

// track adds a launch to those that blocked considers, until untrack is called.
func (q *StartQueue) track(l *launch) (untrack func()) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.launches = append(q.launches, l)
	return func() {
		q.mu.Lock()
		defer q.mu.Unlock()
		q.launches = slices.DeleteFunc(q.launches, func(other *launch) bool { return other == l })
	}
}

// StartingWorkload is a workload that is still starting its daemons when lease.WorkloadStarter returns it.
type StartingWorkload interface {
	// AwaitStarted returns when no daemon is waiting to be executed, or when ctx is done.
	AwaitStarted(ctx context.Context)
}

// newWorkload starts the workload of an epoch when the queue admits it. The lease is renewed meanwhile. If lordCtx is done
// first, it starts nothing, so that the queue never delays a stop.
func (l *Legion) newWorkload(lordCtx context.Context, spec lease.WorkloadSpec) (lease.Workload, error) {
	queue := l.deps.StartQueue
	switch {
	case l.deps.Starter == nil:
		return newNoopWorkload(), nil
	case queue == nil:
		return l.launchWorkload(spec)
	}

	select {
	case queue.slots <- struct{}{}:
	case <-lordCtx.Done():
		return newNoopWorkload(), nil
	}

	// The first renewal may have run out during the wait. Any confirmed renewal of the same epoch is a valid start (R8).
	if held := l.lease.Load(); held != nil && held.Epoch == spec.Epoch {
		spec.Since = held.Start
	}
	w, err := l.launchWorkload(spec)

	l.run.wg.Go(func() {
		if starting, ok := w.(StartingWorkload); ok {
			ctx, cancel := context.WithTimeout(lordCtx, maxStartTime)
			defer cancel()
			starting.AwaitStarted(ctx)
		}
		<-queue.slots
	})
	return w, err
}

// launchWorkload calls the starter, and lets the event loop time that call.
func (l *Legion) launchWorkload(spec lease.WorkloadSpec) (lease.Workload, error) {
	current := &launch{since: l.deps.Clock.Now(), timeout: max(minLaunchTimeout, spec.Timing.Lease)}
	l.launch.Store(current)
	defer l.launch.Store(nil)
	if queue := l.deps.StartQueue; queue != nil {
		untrack := queue.track(current)
		defer untrack()
	}
	return l.deps.Starter.Start(spec)
}
