package limiter

import (
	"context"
	"slices"
	"time"

	"github.com/cohortd/cohort/cachefsm/ratelimit"
	"github.com/cohortd/cohort/internal/sys/clock"
)

// calendarPoll is the interval at which a waiting request checks whether the calendar clock is ready.
const calendarPoll = 20 * time.Millisecond

// Calendar is the clock that decides the day and month of quotas. It must not be used to measure durations.
type Calendar interface {
	Now() time.Time
	// Ready reports whether Now may be used for replicated counts. It is false for a short time after a start.
	Ready() bool
}

// now reads the calendar clock. Every time from which a calendar period is derived must come from here.
func (l *Limiter) now() time.Time { return l.cluster.Calendar.Now() }

// awaitCalendar waits until the calendar clock is ready. start and the errors are those of await.
func (l *Limiter) awaitCalendar(ctx context.Context, start time.Time) error {
	if l.cluster.Calendar.Ready() {
		return nil
	}
	return l.await(ctx, start, l.pollCalendar)
}

// pollCalendar waits until the calendar clock is ready or ctx is done.
func (l *Limiter) pollCalendar(ctx context.Context) error {
	for !l.cluster.Calendar.Ready() {
		if !clock.Sleep(ctx, calendarPoll) {
			return ctx.Err()
		}
	}
	return nil
}

// awaitCalendarFor is like awaitCalendar, but does not wait for the clock unless one of the charges has a quota.
func (l *Limiter) awaitCalendarFor(ctx context.Context, charges []charge, salt ratelimit.Salt, start time.Time) error {
	if l.cluster.Calendar.Ready() {
		return nil
	}

	isQuota := func(r ratelimit.Rate) bool { return r.Kind.IsQuota() }
	hasQuota := func(c charge) bool {
		override := l.cluster.Counts.Setting(c.limit.Name, c.id.hash(&salt)).Override
		return slices.ContainsFunc(c.limit.Rates, isQuota) || slices.ContainsFunc(override, isQuota)
	}
	if !slices.ContainsFunc(charges, hasQuota) {
		// An override can add a quota, and the replica of a node that has just started may lack it.
		if err := l.await(ctx, start, l.cluster.Counts.Sync); err != nil || !slices.ContainsFunc(charges, hasQuota) {
			return err
		}
	}
	return l.awaitCalendar(ctx, start)
}
