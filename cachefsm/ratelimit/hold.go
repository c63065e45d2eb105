package ratelimit

import (
	"context"
	"encoding/binary"
	"sync/atomic"
	"time"

	"github.com/cohortd/cohort/internal/sys/clock"
)

// maxHold is how early a request may be for Allowances.Hold to delay it. It covers the interval and the commit of a report.
// It determines the replicated state, through account.warrantsBlock.
const maxHold = 150 * time.Millisecond

// minRetryAfter is the shortest pause of a client that obeys Retry-After. Such a client can still be early, because the nodes'
// estimates of cluster time differ by milliseconds.
const minRetryAfter = time.Second

// Hold delays a refused request until it may fit, and reports whether it has done so. The caller must then decide the
// request again, with new checks; Hold books and admits nothing. Otherwise the refusal is final.
//
// A request is held only if sliding windows of limits with an allowance are all that refuses it, and if it fits in them within
// 150 ms. A key that this node has just refused, within both the last period and minRetryAfter, is over its limit, and is not
// held. Holds share the pool and the budget of Client.Confirm.
func (as *Allowances) Hold(ctx context.Context, checks []Check, refusal Decision, budget *Confirmation) bool {
	if budget.deadline.IsZero() {
		*budget = refusal.confirmation
	}

	key, delay, ok := as.holdTime(checks, refusal.Limits)
	if ok && as.wait(ctx, key, delay, budget) {
		return true
	}

	for i := range checks {
		if a := as.limits[checks[i].Limit]; a != nil && checks[i].refuses(&refusal.Limits[i]) {
			a.refusals.add(checks[i].Key)
		}
	}
	return false
}

// holdTime returns how long a refused request must be held, and one of the keys that refuse it. ok is false if it may not be.
func (as *Allowances) holdTime(checks []Check, limits []Status) (key Key, delay time.Duration, ok bool) {
	for i := range checks {
		c := &checks[i]
		st := &limits[i]
		if !c.refuses(st) {
			continue
		}

		a := as.limits[c.Limit]
		period := st.refusingPeriod(c.Cost)
		if a == nil || period == 0 || st.delay > maxHold || a.refusals.within(c.Key, min(period, minRetryAfter)) {
			return Key{}, 0, false
		}

		key = c.Key
		delay = max(delay, st.delay)
	}
	return key, delay, delay > 0
}

// refusingPeriod returns the longest period of the windows that cost does not fit in. It returns 0 if the request is also
// refused for another reason.
func (st *Status) refusingPeriod(cost int64) (period time.Duration) {
	if st.CostTooHigh || st.full || st.BlockedFor > 0 {
		return 0
	}

	for _, r := range st.Rates {
		switch {
		case r.Remaining >= cost:
		case r.Kind.IsQuota():
			return 0
		default:
			period = max(period, r.Period)
		}
	}
	return period
}

// wait sleeps for delay, and returns true. It returns false if the budget or the pool does not permit that, or ctx is done.
func (as *Allowances) wait(ctx context.Context, key Key, delay time.Duration, budget *Confirmation) bool {
	delay = max(delay, time.Millisecond) // the estimate of cluster time may be slightly off
	budget.begin()
	pool := &as.client.confirming
	if delay > time.Until(budget.deadline) || !pool.enter(key) {
		return false
	}

	defer pool.leave(key)
	return clock.Sleep(ctx, delay)
}

// recentRefusals remembers when keys were last refused. It has a fixed size, and a key replaces another with the same slot.
// A key that is forgotten is merely held once more. It is safe for concurrent use.
type recentRefusals struct {
	start time.Time
	slots [4096]atomic.Uint64 // bits of the key, followed by the milliseconds since start
}

// refusalTimeMask selects the time in a slot of recentRefusals. It suffices for 34 years.
const refusalTimeMask = 1<<40 - 1

func (r *recentRefusals) find(key Key) (slot *atomic.Uint64, fingerprint uint64) {
	bits := binary.LittleEndian.Uint64(key[8:])
	return &r.slots[bits%uint64(len(r.slots))], bits&^refusalTimeMask | 1<<63 // never that of an empty slot
}

func (r *recentRefusals) add(key Key) {
	slot, fingerprint := r.find(key)
	value := fingerprint | uint64(time.Since(r.start).Milliseconds())
	if slot.Load() != value { // in a flood, most processors then only read the slot
		slot.Store(value)
	}
}

// within reports whether key was refused during the last period.
func (r *recentRefusals) within(key Key, period time.Duration) bool {
	slot, fingerprint := r.find(key)
	value := slot.Load()
	refused := time.Duration(value&refusalTimeMask) * time.Millisecond
	return value&^refusalTimeMask == fingerprint && time.Since(r.start)-refused < period
}
