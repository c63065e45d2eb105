package ratelimit

import (
	"context"
	"encoding/binary"
	"hash/maphash"
	"slices"
	"sync/atomic"
	"time"

	"github.com/cohortd/cohort/internal/sys/clock"
)

// maxHold is how early a request may be for Allowances.Hold to delay it. It covers the interval and the commit of a report, and
// the lag of a node's estimate of cluster time. It determines the replicated state, through account.warrantsBlock.
const maxHold = 150 * time.Millisecond

// minRetryAfter is the shortest pause of a client that obeys Retry-After. Such a client can still be early, because the nodes'
// estimates of cluster time differ by milliseconds.
const minRetryAfter = time.Second

// Hold delays a refused request until it may fit, and reports whether it has done so. The caller must then decide the
// request again, with new checks; Hold books and admits nothing. Otherwise the refusal is final.
//
// A request is held only if it is slightly early for every limit that refuses it. A key that a limit has refused on this node
// within minRetryAfter is over that limit, and is not held. Holds share the pool and the budget of Client.Confirm.
func (as *Allowances) Hold(ctx context.Context, checks []Check, refusal Decision, budget *Confirmation) bool {
	if budget.deadline.IsZero() {
		*budget = refusal.confirmation
	}

	key, delay, ok := as.holdTime(checks, refusal.Limits)
	if ok && as.wait(ctx, key, delay, budget) {
		return true
	}

	for i := range checks {
		if c := &checks[i]; c.refuses(&refusal.Limits[i]) {
			as.refusals.add(c)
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

		if !st.isSlightlyEarly(c.Cost) || as.refusals.has(c) {
			return Key{}, 0, false
		}

		key = c.Key
		delay = max(delay, st.RetryAfter)
	}
	return key, delay, delay > 0
}

// isSlightlyEarly reports whether a refusal of cost ends within maxHold. It is false if only windows shorter than minRetryAfter
// refuse. They have no allowance, Retry-After outlasts them, and holds would replace most of their refusals.
func (st *Status) isSlightlyEarly(cost int64) bool {
	if st.RetryAfter <= 0 || st.RetryAfter > maxHold {
		return false
	}

	return st.BlockedFor > 0 || slices.ContainsFunc(st.Rates, func(r RateStatus) bool {
		return r.Remaining < cost && (r.Kind.IsQuota() || r.Period >= minRetryAfter)
	})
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

// recentRefusals remembers when each limit last refused a key. It has a fixed size, and a key replaces another with the same
// slot. A key that is forgotten is merely held once more. It is safe for concurrent use.
type recentRefusals struct {
	start time.Time
	seed  maphash.Seed
	slots [4096]atomic.Uint64 // bits of the key and the limit, followed by the milliseconds since start
}

// refusalTimeMask selects the time in a slot of recentRefusals. It suffices for 34 years.
const refusalTimeMask = 1<<40 - 1

func (r *recentRefusals) find(c *Check) (slot *atomic.Uint64, fingerprint uint64) {
	bits := binary.LittleEndian.Uint64(c.Key[8:]) ^ maphash.String(r.seed, c.Limit)
	return &r.slots[bits%uint64(len(r.slots))], bits&^refusalTimeMask | 1<<63 // never that of an empty slot
}

func (r *recentRefusals) add(c *Check) {
	slot, fingerprint := r.find(c)
	value := fingerprint | uint64(time.Since(r.start).Milliseconds())
	if slot.Load() != value { // in a flood, most processors then only read the slot
		slot.Store(value)
	}
}

// has reports whether the limit of c has refused its key within minRetryAfter.
func (r *recentRefusals) has(c *Check) bool {
	slot, fingerprint := r.find(c)
	value := slot.Load()
	refused := time.Duration(value&refusalTimeMask) * time.Millisecond
	return value&^refusalTimeMask == fingerprint && time.Since(r.start)-refused < minRetryAfter
}
