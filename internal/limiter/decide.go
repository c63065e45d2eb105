package limiter

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cohortd/cohort/cachefsm/ratelimit"
)

// charge is what one request costs under one limit.
type charge struct {
	limit *limit
	id    identity
	cost  int64 // below 1 if the request has no valid cost

	ambiguity error // set if the request has several values for the key or the cost
}

// validate returns an error that wraps ErrInvalid if the charge cannot be debited.
func (c *charge) validate() error {
	switch {
	case c.ambiguity != nil:
		return fmt.Errorf("%w: %w", ErrInvalid, c.ambiguity)
	case c.cost < 1 || c.cost > ratelimit.MaxCount:
		return invalidCost(c.limit)
	}
	return nil
}

// Decision is the outcome of one request under one or more limits.
type Decision struct {
	Allowed    bool
	Limit      string        // the limit that refused, or that would have in shadow mode
	Remaining  int64         // smallest remainder of any rate; -1 if nothing was counted
	RetryAfter time.Duration // 0 if Allowed
	Fallback   bool          // decided by unavailable=, not by the cluster

	charges  []charge
	statuses []ratelimit.Status // one per charge
	refuser  int                // index of Limit in charges, if !Allowed
	counts   *ratelimit.Client  // issued the receipt
	receipt  *ratelimit.Receipt
}

// errNoQuorum is why a node stops waiting for the cluster and applies unavailable=.
var errNoQuorum = errors.New("no leader and no contact with a majority of the voters")

// decide debits all charges or none. It takes ownership of the slice.
func (l *Limiter) decide(ctx context.Context, charges []charge) (Decision, error) {
	for i := 0; i < len(charges); i++ {
		c := &charges[i]
		if err := c.validate(); err != nil {
			c.limit.errors.Add(1)
			if !c.limit.Shadow {
				return Decision{}, err
			}
			charges = slices.Delete(charges, i, i+1)
			i--
		}
	}
	if len(charges) == 0 {
		return Decision{Allowed: true, Remaining: -1}, nil
	}
	d, err := l.evaluate(ctx, charges)
	if !errors.Is(err, ErrUnavailable) || errors.Is(ctx.Err(), context.Canceled) { // a disconnect is not a failure of the limiter
		return d, err
	}
	enforced := false
	for _, c := range charges {
		c.limit.errors.Add(1)
		enforced = enforced || !c.limit.Shadow
	}
	if !enforced {
		return Decision{Allowed: true, Remaining: -1}, nil
	}
	return Decision{}, err
}

func invalidCost(lim *limit) error {
	return fmt.Errorf("%w: the cost for limit %s must be a number from 1 to its smallest rate", ErrInvalid, lim.Name)
}

// evaluate runs the steps that the package comment describes.
func (l *Limiter) evaluate(ctx context.Context, charges []charge) (Decision, error) {
	counts, start := l.cluster.Counts, time.Now()
	salt, known := counts.KnownSalt()
	var err error
	if !known { // before the first decision in the life of a cluster, or while the replica is loading
		err = l.await(ctx, start, func(ctx context.Context) error {
			_, err := counts.Salt(ctx)
			return err
		})
		if salt, known = counts.KnownSalt(); !known { // a replica that was loading may have supplied it despite an error
			salt = l.localSalt
		}
	}
	checks := make([]ratelimit.Check, len(charges))
	for i := range charges {
		checks[i] = charges[i].check(&salt, start)
	}
	if err == nil && !l.lostQuorum() {
		if result, ok := l.allowances.Admit(checks); ok {
			for _, c := range charges {
				c.limit.allowedFromMemory.Add(1)
			}
			return l.conclude(charges, checks, result, nil)
		}
	}
	seen := counts.Peek(checks)
	// If only shadow limits apply and all are over, a debit would change nothing either.
	if !seen.Allowed || !slices.ContainsFunc(seen.Limits, func(s ratelimit.Status) bool { return !s.Over }) {
		return l.conclude(charges, checks, seen, nil)
	}
	var result ratelimit.Decision
	if err == nil {
		err = l.await(ctx, start, func(ctx context.Context) (err error) {
			result, err = counts.Debit(ctx, checks)
			return err
		})
	}
	if err == nil {
		if result.Allowed {
			l.allowances.Debited(checks)
		}
		return l.conclude(charges, checks, result, counts)
	}
	switch {
	case errors.Is(err, ratelimit.ErrDiverged):
		if l.unusableLog.allow() {
			l.log.Warn("cannot count cluster-wide; limits are applying their unavailable= policy", "err", err)
		}
	case !errors.Is(err, errNoQuorum):
		return Decision{}, fmt.Errorf("%w: %w", ErrUnavailable, err)
	}
	return l.fallBack(ctx, charges, checks, err)
}

func (c *charge) check(salt *ratelimit.Salt, now time.Time) ratelimit.Check {
	lim := c.limit
	return ratelimit.Check{
		Limit: lim.Name, Key: c.id.hash(salt), Rates: lim.Rates, Cost: c.cost, MaxKeys: lim.MaxKeys, Now: now.In(lim.Zone), Shadow: lim.Shadow,
	}
}

// await calls op, which waits for the cluster, and cancels it maxWait after start. It returns errNoQuorum as soon as
// the node has been without a quorum for fallbackAfter. op is never repeated, because that could debit twice.
func (l *Limiter) await(ctx context.Context, start time.Time, op func(context.Context) error) error {
	without := l.cluster.Quorum.WithoutQuorum()
	if without >= fallbackAfter {
		return errNoQuorum
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	w := &waiter{quorum: l.cluster.Quorum, deadline: start.Add(maxWait), ctx: ctx, cancel: cancel}
	defer w.schedule(without).Stop()
	err := op(ctx)
	switch cause := context.Cause(ctx); {
	case err == nil:
		return nil
	case cause == errNoQuorum:
		return errNoQuorum
	case cause == errTimeout:
		return fmt.Errorf("%w: %v", errTimeout, err) // err itself only says "canceled"
	}
	return err
}

var errTimeout = fmt.Errorf("no decision within %v", maxWait)

// waiter cancels one call of await. It needs a single timer, which almost never fires.
type waiter struct {
	quorum   Quorum
	deadline time.Time
	ctx      context.Context
	cancel   context.CancelCauseFunc
}

// schedule arranges a check at the earliest moment at which the wait could have to end. The time without a quorum
// jumps from 0 when raft drops its leader, so checks are at most maxDelay apart.
func (w *waiter) schedule(withoutQuorum time.Duration) *time.Timer {
	const minDelay, maxDelay = 10 * time.Millisecond, 250 * time.Millisecond
	return time.AfterFunc(min(max(fallbackAfter-withoutQuorum, minDelay), maxDelay, time.Until(w.deadline)), w.check)
}

func (w *waiter) check() {
	if w.ctx.Err() != nil {
		return
	}
	switch without := w.quorum.WithoutQuorum(); {
	case without >= fallbackAfter:
		w.cancel(errNoQuorum)
	case !time.Now().Before(w.deadline):
		w.cancel(errTimeout)
	default:
		w.schedule(without)
	}
}

// fallBack decides without the cluster, by the unavailable= policy of each limit.
func (l *Limiter) fallBack(ctx context.Context, charges []charge, checks []ratelimit.Check, cause error) (Decision, error) {
	for _, c := range charges {
		c.limit.fallbacks.Add(1)
	}
	// Look again, because the replica may have advanced while the request waited. This also yields the overrides and
	// the remainders.
	seen := l.cluster.Counts.Peek(checks)
	if !seen.Allowed {
		return l.conclude(charges, checks, seen, nil)
	}
	var localCharges []charge
	var localChecks []ratelimit.Check
	voters := l.cluster.Quorum.Voters()
	for i, c := range charges {
		if c.limit.Unavailable == Closed && !c.limit.Shadow {
			return Decision{}, fmt.Errorf("%w: limit %s has unavailable=closed: %w", ErrUnavailable, c.limit.Name, cause)
		}
		if c.limit.Unavailable != Local {
			continue
		}
		check := checks[i]
		check.Rates = nil
		for _, r := range seen.Limits[i].Rates {
			r.N = share(r.N, voters)
			needed := c.cost
			if r.Kind == ratelimit.Concurrency {
				needed = 1
			}
			if needed > r.N && !check.Shadow {
				return Decision{}, fmt.Errorf("%w: the cost exceeds this node's share of limit %s: %w", ErrUnavailable, c.limit.Name, cause)
			}
			// The remainder is below what is needed only in shadow mode, or if the replica has yet to apply a refund.
			r.N = min(r.N, max(r.Remaining, needed))
			check.Rates = append(check.Rates, r.Rate)
		}
		l.pinLocally(ctx, check, seen.Limits[i].Overridden)
		localCharges, localChecks = append(localCharges, c), append(localChecks, check)
	}
	d := Decision{Allowed: true, Remaining: -1}
	if len(localChecks) > 0 {
		result, err := l.local.Debit(ctx, localChecks)
		if err != nil {
			return Decision{}, fmt.Errorf("%w: count locally: %w", ErrUnavailable, err)
		}
		if d, err = l.conclude(localCharges, localChecks, result, l.local); err != nil {
			return Decision{}, err
		}
	}
	for _, c := range charges {
		if d.Allowed && c.limit.Unavailable != Local {
			c.limit.allowed.Add(1)
		}
	}
	d.Fallback = true
	return d, nil
}

// pinLocally gives a key an override in the local counts if it has one in the cluster, so that it is not evicted from
// them either. The override repeats the rates of check. If it cannot be stored, the key is merely evictable.
func (l *Limiter) pinLocally(ctx context.Context, check ratelimit.Check, overridden bool) {
	if overridden {
		_ = l.local.Set(ctx, check.Limit, check.Key, check.Rates)
	} else {
		_, _ = l.local.Unset(ctx, check.Limit, check.Key)
	}
}

// conclude updates the statistics and builds the Decision. counts is the client that made the debit, or nil if result
// was decided from memory.
func (l *Limiter) conclude(charges []charge, checks []ratelimit.Check, result ratelimit.Decision, counts *ratelimit.Client) (Decision, error) {
	for i, s := range result.Limits {
		if lim := charges[i].limit; s.CostTooHigh && !lim.Shadow {
			lim.errors.Add(1)
			return Decision{}, invalidCost(lim)
		}
	}
	d := Decision{Allowed: result.Allowed, charges: charges, statuses: result.Limits, counts: counts, receipt: result.Receipt}
	for i, s := range result.Limits {
		c := &charges[i]
		lim := c.limit
		switch {
		case s.Over && lim.Shadow:
			lim.shadowRefused.Add(1)
			if d.Allowed && d.Limit == "" {
				d.Limit = lim.Name
			}
			if lim.shadowLog.allow() {
				l.log.Info("limit in shadow mode would have refused a request",
					"limit", lim.Name, "key", c.id.label().format(checks[i].Key), "total", lim.shadowRefused.Load())
			}
		case s.Over:
			lim.refused.Add(1)
			if counts == nil {
				lim.refusedFromMemory.Add(1)
			}
			if d.Limit == "" || s.RetryAfter > d.RetryAfter {
				d.Limit, d.RetryAfter, d.refuser = lim.Name, s.RetryAfter, i
			}
		case d.Allowed:
			lim.allowed.Add(1)
		default:
			continue // another limit refused the request
		}
		lim.top.record(checks[i].Key, &c.id, s.Over)
	}
	d.Remaining = -1
	if r := d.tightest(func(*limit) bool { return true }); r != nil {
		d.Remaining = r.Remaining
	}
	return d, nil
}

// needsFinish reports whether finish may have something to do.
func (d *Decision) needsFinish() bool {
	return d.receipt != nil && (d.receipt.HoldsSlots() || slices.ContainsFunc(d.charges, func(c charge) bool { return len(c.limit.RefundOn) > 0 }))
}

// finish frees the concurrency slots of an admitted request, and refunds the limits whose refund-on= matches status.
// If that fails, the slots expire and the cost stays debited.
func (l *Limiter) finish(ctx context.Context, d *Decision, status int) {
	var refund uint
	for i, c := range d.charges {
		if c.limit.refunds(status) {
			refund |= 1 << i
		}
	}
	if refund == 0 && !d.receipt.HoldsSlots() {
		return
	}
	ctx = context.WithoutCancel(ctx)
	finish := func(ctx context.Context) error { return d.counts.Finish(ctx, d.receipt, refund) }
	var err error
	if d.counts == l.local {
		err = finish(ctx)
	} else if err = l.await(ctx, time.Now(), finish); errors.Is(err, errNoQuorum) {
		// await may not have called finish, and the client renews the slots of a receipt until it is called.
		canceled, cancel := context.WithCancel(ctx)
		cancel()
		_ = finish(canceled)
	}
	if err != nil {
		l.log.Debug("failed to free concurrency slots or refund a cost", "err", err)
	}
}
