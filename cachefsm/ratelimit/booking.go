package ratelimit

import (
	"context"
	"slices"
	"time"

	"github.com/cohortd/cohort/internal/sys/clock"
)

// A booking may be used for a grace time: an eighth of the shortest period, and at most bookingGrace. Commits use up a part of
// it. If they would leave less than half, their time is added, up to maxGrace.
const (
	graceDivisor = 8
	bookingGrace = 100 * time.Millisecond
	maxGrace     = 5 * time.Second
)

// rebookPause is how long a request whose booking is too short waits before it books again. The pause is longer if commits are
// very slow, and ends at the booked time at the latest.
const rebookPause = 650 * time.Millisecond

// baseGrace returns the grace of a booking whose commits take no time.
func baseGrace(checks []Check) time.Duration {
	grace := bookingGrace
	for i := range checks {
		for _, r := range checks[i].Rates {
			if r.Kind == Window && checks[i].Wait > 0 {
				grace = min(grace, r.Period/graceDivisor)
			}
		}
	}
	return grace
}

// fitGrace extends the grace of the next booking if commits that take so long would leave too little of it. It reports
// whether the grace was sufficient.
func (r *request) fitGrace(commits time.Duration) bool {
	base := baseGrace(r.checks)
	if commits <= r.op.grace-base/2 {
		return true
	}
	r.op.grace = min(commits+base, maxGrace)
	return false
}

// useBooking waits for the time of a booking whose op was sent at sent, and then debits the limits that the op deferred. It
// adds their outcome to result. Unless it returns true, the caller must return result.Receipt; the request is then
// refused if result is no longer allowed, and decided again otherwise.
func (r *request) useBooking(ctx context.Context, sent clock.Reading, result *debitResult) (admitted bool, err error) {
	defers := slices.ContainsFunc(result.Limits, func(st Status) bool { return st.deferred })
	commit := r.Clock.Now().MaxSince(sent)
	expected := commit
	if defers {
		expected += commit
	}
	if !r.fitGrace(expected) {
		// The other requests of a burst are returning their bookings too. A new booking would come after those, and leave
		// their time unused. The margin makes a third attempt unlikely.
		r.notBefore = time.Now().Add(min(max(rebookPause, 2*commit), result.delay))
		r.op.grace = min(r.op.grace+min(expected, bookingGrace), maxGrace)
		return false, nil
	}
	if !r.sleep(ctx, result.delay, nil) {
		return false, nil
	}

	// The op was applied between sent and its reply. The sleep thus cannot end before the booked time, and the time since
	// sent bounds how late it is now, even if the process pauses.
	isValid := func() bool { return r.Clock.Now().MaxSince(sent) <= result.delay+r.op.grace }
	if !isValid() {
		r.op.grace = max(r.op.grace, min(2*r.op.grace, bookingGrace)) // the timer may be too coarse for a short period
		return false, nil
	}
	if !defers {
		return true, nil
	}

	due := time.Now()
	if debited, err := r.debitDeferred(ctx, result); !debited {
		return false, err
	}

	// The request is admitted at the time of the second op, which must lie within the booking.
	if !isValid() {
		r.fitGrace(2 * (commit + time.Since(due))) // with a margin, so that a slow disk cannot starve the request
		return false, nil
	}
	return true, nil
}

// debitDeferred debits the limits that a booking deferred, without waiting, and adds them to booked. If one refuses, so does
// booked, unless that limit has time left to wait. The next booking then includes it, so that the request cannot alternate
// between two busy limits.
func (r *request) debitDeferred(ctx context.Context, booked *debitResult) (debited bool, err error) {
	second := request{Client: r.Client, Terms: r.Terms, start: time.Now()}
	second.op = debitTerms{instant: r.Instant, ttl: r.TTL, id: r.op.id, completes: true}
	checks := r.remaining()
	var indexes []int // in checks, of each of second.checks
	for i, c := range checks {
		if booked.Limits[i].deferred {
			c.Wait = 0
			second.checks = append(second.checks, c)
			indexes = append(indexes, i)
		}
	}

	d, err := second.run(ctx)
	if err != nil {
		return false, err
	}

	for j, i := range indexes {
		st := &d.Limits[j]
		booked.Limits[i] = *st
		if checks[i].refuses(st) {
			booked.Allowed = false
		} else if st.Over && !checks[i].Shadow {
			r.op.awaited |= 1 << i
		}
	}
	if d.Allowed {
		r.stopRenewing(booked.Receipt)
		r.stopRenewing(d.Receipt)
		booked.Receipt = booked.Receipt.merge(d.Receipt, indexes)
		r.startRenewing(booked.Receipt)
	}
	return d.Allowed, nil
}
