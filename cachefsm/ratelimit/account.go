package ratelimit

import (
	"math"
	"slices"
	"time"
)

// account is a working copy of one key in one limit, with everything that a decision about it needs.
type account struct {
	entries
	table    *table        // nil if the limit has no state
	pos      int           // of the key's record, or -1
	rates    []Rate        // including the plan, the override and the grants
	override []Rate        // the part of rates that differs from the limit's because of the first two, or nil
	ticket   int64         // see debitTerms
	at       time.Duration // the time of the decision
	applied  time.Duration // the time of the last log entry; Peek decides at a later one
	cal      calendar
	reserved int64 // the cost of the key's open reservations
	blocks   blockRules
}

// The longest RetryAfter of a refusal that can end at any moment.
const (
	reservedRetryAfter = 30 * time.Second // because a reservation is settled
	MaxRetryHint       = time.Minute      // because a node or the quorum returns
)

// account loads a key of the table t, which may be nil, into buf.
func (s *state) account(buf entries, t *table, key Key, configured []Rate, plans Plans, at time.Duration, cal calendar) account {
	k := account{table: t, pos: t.find(key), at: at, applied: s.at, cal: cal}
	k.rates, k.override = t.rates(key, k.pos, configured, plans)
	k.entries = t.load(buf[:0], k.pos, at).inherit(k.rates, at)
	k.rates = k.withGrants(k.rates, cal)
	if k.pos >= 0 && s.reservations.open > 0 {
		k.reserved = s.reservations.costByKey[limitKey{t.name, key}]
	}
	return k
}

// fence returns the key's fence, or nil. The parameter of its series is the serial number of the op that created it,
// and its value is the time of that op.
func (k *account) fence() *entry {
	for i := range k.entries {
		if k.entries[i].series.kind() == fenceKind {
			return &k.entries[i]
		}
	}
	return nil
}

// extendFence stops admissions of the key from memory for at least the duration d. serial is that of the current op.
func (k *account) extendFence(serial uint64, d time.Duration) {
	if f := k.fence(); f != nil {
		f.expires = max(f.expires, k.at+d)
		return
	}
	k.entries = append(k.entries, entry{newSeries(fenceKind, int64(serial)), k.at + d, int64(k.at)})
	k.table.lastFence = serial
}

// reserve holds sums of the allowances for one key in one rate.
type reserve struct {
	all     int64 // of all holders
	held    int64 // of those that have not acknowledged the key's fence; all if it has none
	lost    int64 // the part of held that a debit does not wait for
	largest int64 // of a single holder
}

func (k *account) reserve(r Rate) (sum reserve) {
	if k.table == nil {
		return sum
	}

	if r.N < MaxCount { // otherwise the grant was cut off
		r.N -= k.granted(r.Kind, k.cal) // a grant does not change the reserve
	}

	f := k.fence()
	overdue := f != nil && k.applied-time.Duration(f.value) >= ackWait
	for i := range k.table.holders {
		h := &k.table.holders[i]
		n := h.reserved(r, k.override, k.at, k.cal)
		sum.all += n
		sum.largest = max(sum.largest, n)

		// A holder that has acknowledged the fence has reported its admissions of the key, and makes no more.
		if f != nil && h.seen >= uint64(f.series.param()) {
			continue
		}

		sum.held += n
		if overdue || k.applied-h.reported >= silentAfter {
			sum.lost += n
		}
	}
	return sum
}

// status reports whether cost fits in all rates. It appends Status.Rates to buf.
func (k *account) status(buf []RateStatus, cost int64) Status {
	st := Status{Rates: buf, Overridden: k.override != nil, reserved: k.reserved > 0}
	for _, r := range k.rates {
		used, reset := k.usage(r, k.at, k.cal)
		reserve := k.reserve(r)
		free := max(r.N-used, 0)
		st.Rates = append(st.Rates, RateStatus{
			Rate:      r,
			Used:      used,
			Granted:   k.granted(r.Kind, k.cal),
			Remaining: max(free-reserve.lost, 0),
			HeldBack:  min(reserve.lost, free),
			Reset:     reset,
		})
		switch {
		case r.Kind == Concurrency:
			st.full = used+k.queuedBefore(k.ticket) >= r.N
			if st.full {
				st.Rates[len(st.Rates)-1].Remaining = 0 // any free slots belong to the queue
			}
		case cost > r.N:
			st.Over = true
			st.CostTooHigh = true
		case used+cost+reserve.lost > r.N:
			st.Over = true
			excess := used + cost + reserve.lost - r.N
			delay := k.timeToFree(r, excess)
			st.delay = max(st.delay, delay)
			st.warrantsBlock = st.warrantsBlock || k.warrantsBlock(r, used+cost-r.N)
			st.reserved = st.reserved && excess <= k.reserved
			st.RetryAfter = max(st.RetryAfter, k.retryAfter(delay, excess, reserve.lost))
		case used+cost+reserve.held > r.N:
			st.undecided = true
		}
	}

	if st.full {
		st.Over = true
		st.RetryAfter = max(st.RetryAfter, slotRetryAfter)
	}

	st.BlockedFor, st.ManualBlock = k.blockedFor(k.blocks, k.at)
	if st.BlockedFor > 0 {
		st.Over = true
		st.RetryAfter = max(st.RetryAfter, st.BlockedFor)
	}
	if st.BlockedFor == Indefinitely {
		st.RetryAfter = indefiniteRetryAfter
	}

	if st.CostTooHigh {
		st.RetryAfter = 0
	}
	return st
}

// retryAfter returns the RetryAfter of a rate that is over by excess until delay has passed. It is shorter if the open
// reservations or the allowances that are held back could free that much earlier.
func (k *account) retryAfter(delay time.Duration, excess, heldBack int64) time.Duration {
	switch {
	case excess <= k.reserved:
		return min(delay, reservedRetryAfter)
	case excess <= k.reserved+heldBack:
		return min(delay, MaxRetryHint)
	}
	return delay
}

// earliestBooking returns the time until cost fits beside the allowances that are held, or never if that cannot be booked.
// unacknowledged reports whether the acknowledgements of a fence would make more room.
func (k *account) earliestBooking(cost int64) (delay time.Duration, unacknowledged bool) {
	for _, r := range k.rates {
		used, _ := k.usage(r, k.at, k.cal)
		reserve := k.reserve(r)
		excess := used + cost + reserve.held - r.N
		if r.Kind == Concurrency || excess <= 0 {
			continue
		}

		unacknowledged = unacknowledged || reserve.held > reserve.lost
		if r.Kind == Window && excess <= used {
			delay = max(delay, k.timeToFree(r, excess))
		} else {
			delay = never
		}
	}
	return delay, unacknowledged
}

const never = time.Duration(math.MaxInt64)

// quotaEndsWithin reports whether the period of one of the key's quotas ends within d.
func (k *account) quotaEndsWithin(d time.Duration) bool {
	return slices.ContainsFunc(k.rates, func(r Rate) bool {
		return (r.Kind == Day || r.Kind == Month) && k.cal.until(k.cal.end(r.Kind)) <= d
	})
}

// timeToFree returns the time until the usage of a window or quota has fallen by excess, or one period if it is lower.
func (k *account) timeToFree(r Rate, excess int64) time.Duration {
	if r.Kind != Window {
		_, reset := k.usage(r, k.at, k.cal)
		return reset
	}
	for _, e := range k.entries {
		if e.series != windowSeries(r.Period) {
			continue
		}
		if excess -= e.value; excess <= 0 {
			return e.expires - k.at
		}
	}
	return r.Period
}

// count adds cost to all windows and quotas, without a test.
func (k *account) count(cost int64) {
	for _, r := range k.rates {
		if r.Kind != Concurrency {
			k.entries, _ = k.debit(r, cost, k.at, k.cal)
		}
	}
}

// fenceIfNearLimit fences a key that is within one allowance of the reserve. Safety does not depend on it: it lets the
// acknowledgements arrive before a debit needs them.
func (k *account) fenceIfNearLimit(serial uint64) {
	for _, r := range k.rates {
		if reserve := k.reserve(r); reserve.all > 0 {
			used, _ := k.usage(r, k.at, k.cal)
			if excess := used + reserve.all + reserve.largest - r.N; excess > 0 {
				k.extendFence(serial, k.timeToFree(r, excess))
			}
		}
	}
}

// periodMargin is the time before the end of a calendar period in which nothing is admitted from memory, because the
// report would count it in the next period.
const periodMargin = 500 * time.Millisecond

// permits reports whether h may have admitted requests with a total cost of pending that are not in the replica.
func (k *account) permits(h *holder, pending int64) bool {
	if left, _ := k.blockedFor(k.blocks, k.at); left > 0 {
		return false
	}
	covered := pending <= h.allowance(k.override) && k.fence() == nil

	// Other holders may be admitting the same key, so every rate must have room for all allowances.
	return covered && !slices.ContainsFunc(k.rates, func(r Rate) bool {
		if used, _ := k.usage(r, k.at, k.cal); used+k.reserve(r).all > r.N {
			return true
		}

		if r.Kind == Window {
			return false
		}

		// If the holder is lost, its allowance must be reserved in the period that would have counted the request.
		end := k.cal.end(r.Kind)
		i := k.findKind(r.Kind)
		endsSoon := k.cal.until(end) < periodMargin
		afterLease := end > h.leaseEnd.end(r.Kind)
		clockBehind := i >= 0 && k.entries[i].series.param() > end
		return endsSoon || afterLease || clockBehind
	})
}
