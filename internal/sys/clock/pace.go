package clock

import (
	"context"
	"sync/atomic"
	"time"
)

// Sleep waits for d or until ctx is done, and reports whether ctx is not done. It uses Go's timers, so it must not
// measure a lease.
func Sleep(ctx context.Context, d time.Duration) bool {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-ctx.Done():
	}
	return ctx.Err() == nil
}

// Throttle limits how often a warning is logged. The zero value is ready to use. It is safe for concurrent use and holds
// no lock, so a slow log delays only the caller that writes to it.
type Throttle struct{ next atomic.Pointer[time.Time] }

// Allow returns true on the first call, and then at most once per interval.
func (t *Throttle) Allow(interval time.Duration) bool {
	now := time.Now()
	next := t.next.Load()
	if next != nil && now.Before(*next) {
		return false
	}
	return t.next.CompareAndSwap(next, new(now.Add(interval)))
}
