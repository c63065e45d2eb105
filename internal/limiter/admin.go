package limiter

import (
	"cmp"
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"net/netip"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/cachefsm/ratelimit"
)

// resolve returns the identity that key names, and its address if it has one. For a limit without key=, a key that is
// an IP address or prefix is a client address. For a limit with key=, it is the expanded key unless Address is set.
func (lim *limit) resolve(key api.LimitKey) (identity, netip.Addr, error) {
	if key.Key == "" {
		return identity{}, netip.Addr{}, fmt.Errorf("%w: the key is empty", ErrInvalid)
	}
	if key.Address || lim.Key == "" {
		p, ok := parsePrefix(key.Key)
		switch id := lim.addressIdentity(p.Addr(), key.Key); {
		case ok && p.Bits() < id.prefix.Bits():
			return identity{}, netip.Addr{}, fmt.Errorf("%w: %s covers more than one client of limit %s", ErrInvalid, p, lim.Name)
		case ok, key.Key == "unix:": // REMOTE_ADDR of all clients on Unix sockets
			return id, p.Addr(), nil
		case key.Address:
			return identity{}, netip.Addr{}, fmt.Errorf("%w: the key is not an IP address", ErrInvalid)
		}
	}
	return lim.variableIdentity(key.Key), netip.Addr{}, nil
}

// Check debits cost from all of the comma-separated limits, or from none. A cost of 0 selects each limit's constant
// cost=. A refusal is not an error. Nothing reports the end of the caller's request, so limits with concurrency= or
// refund-on= are rejected.
func (l *Limiter) Check(ctx context.Context, names string, key api.LimitKey, cost int64) (Decision, error) {
	limits, err := l.findCheckable(names)
	if err != nil {
		return Decision{}, err
	}
	charges := make([]charge, 0, len(limits))
	for _, lim := range limits {
		id, addr, err := lim.resolve(key)
		switch {
		case err != nil:
			return Decision{}, err
		case lim.exempts(addr):
			lim.exempt.Add(1)
		case cost == 0:
			charges = append(charges, charge{limit: lim, id: id, cost: lim.Cost})
		default:
			charges = append(charges, charge{limit: lim, id: id, cost: cost})
		}
	}
	return l.decide(ctx, charges)
}

func (l *Limiter) findCheckable(names string) ([]*limit, error) {
	limits, err := l.findAll(names)
	for _, lim := range limits {
		if lim.concurrency() > 0 {
			return nil, fmt.Errorf("%w: limit %s has concurrency=, which works only in routing rules", ErrInvalid, lim.Name)
		}
		if len(lim.RefundOn) > 0 {
			return nil, fmt.Errorf("%w: limit %s has refund-on=, which works only in routing rules", ErrInvalid, lim.Name)
		}
	}
	return limits, err
}

// List returns the status of all limits in configuration order.
func (l *Limiter) List() []api.Limit {
	all := []api.Limit{}
	for _, lim := range l.limits {
		stats := l.cluster.Counts.Stats(lim.Name)
		s := api.Limit{
			Name: lim.Name, Definition: lim.String(), Concurrency: lim.concurrency(), Key: lim.Key, Mode: lim.mode(), Unavailable: string(lim.Unavailable),
			MaxKeys: int64(lim.MaxKeys), Keys: int64(stats.Keys), Evictions: stats.Evictions,
			Allowed: lim.allowed.Load(), Refused: lim.refused.Load(), RefusedFromMemory: lim.refusedFromMemory.Load(),
			ShadowRefused: lim.shadowRefused.Load(), Exempt: lim.exempt.Load(), Fallbacks: lim.fallbacks.Load(), Errors: lim.errors.Load(),
			Fallback: l.lostQuorum(), Differs: lim.differingNodes(), Rates: []string{},
			AllowedFromMemory: lim.allowedFromMemory.Load(), Allowance: lim.Allowance(), AllowanceRefused: l.allowances.Refused(lim.Name), HeldBack: l.heldBack(lim),
		}
		if err := l.cluster.Counts.Err(); err != nil {
			s.Error, s.Fallback = err.Error(), true
		}
		for _, r := range lim.Rates {
			if r.Kind != ratelimit.Concurrency {
				s.Rates = append(s.Rates, formatRate(r))
			}
		}
		all = append(all, s)
	}
	return all
}

// heldBack returns the cost that a key without an override lacks, because nodes have stopped reporting.
func (l *Limiter) heldBack(lim *limit) (cost int64) {
	unusedKey := ratelimit.Check{Limit: lim.Name, Rates: lim.Rates, Now: time.Now().In(lim.Zone)}
	for _, r := range l.cluster.Counts.Peek([]ratelimit.Check{unusedKey}).Limits[0].Rates {
		cost = max(cost, r.HeldBack)
	}
	return cost
}

// Show returns the state of one key in this node's replica, without debiting it. It needs no quorum.
func (l *Limiter) Show(_ context.Context, name string, key api.LimitKey) (api.LimitKeyState, error) {
	c, err := l.findKey(name, key)
	if err != nil {
		return api.LimitKeyState{}, err
	}
	salt, _ := l.cluster.Counts.KnownSalt() // without a salt, no key has been counted yet
	check := c.check(&salt, time.Now())
	s := l.cluster.Counts.Peek([]ratelimit.Check{check}).Limits[0]
	state := api.LimitKeyState{Limit: name, Rates: []api.LimitRateState{}, Key: c.id.label().format(check.Key), Override: s.Overridden, Blocked: s.Over, RetryAfter: s.RetryAfter}
	for _, r := range s.Rates {
		if r.Kind == ratelimit.Concurrency {
			state.InFlight, state.Concurrency = r.N-r.Remaining, r.N
			continue
		}
		state.Rates = append(state.Rates, api.LimitRateState{Rate: formatRate(r.Rate), Limit: r.N, Remaining: r.Remaining, HeldBack: r.HeldBack, Reset: r.Reset})
	}
	return state, nil
}

// Reset clears the counts of one key on all nodes. It keeps an override.
func (l *Limiter) Reset(ctx context.Context, name string, key api.LimitKey) error {
	return l.update(ctx, "reset", name, key, func(ctx context.Context, hash ratelimit.Key) error {
		_, err := l.cluster.Counts.Reset(ctx, name, hash)
		return err
	})
}

// ResetID is like Reset for the key with the given ID from Top.
func (l *Limiter) ResetID(ctx context.Context, name, id string) error {
	if _, err := l.find(name); err != nil {
		return err
	}
	b, err := hex.DecodeString(id)
	if err != nil || len(b) != len(ratelimit.Key{}) {
		return fmt.Errorf("%w: the ID is not one from the list of top keys", ErrInvalid)
	}
	hash := ratelimit.Key(b)
	err = l.await(ctx, time.Now(), func(ctx context.Context) error {
		_, err := l.cluster.Counts.Reset(ctx, name, hash)
		return err
	})
	if err != nil {
		return fmt.Errorf("%w: %w", ErrUnavailable, err)
	}
	l.log.Info("limit key changed by an operator", "command", "reset", "limit", name, "key", label{}.format(hash))
	return nil
}

// Set overrides rates of one key on all nodes, and replaces any earlier override. Each rate has the form N/PERIOD. The
// limit's rates with other periods and its concurrency= still apply.
func (l *Limiter) Set(ctx context.Context, name string, key api.LimitKey, rates []string) error {
	lim, err := l.find(name)
	if err != nil {
		return err
	}
	if len(rates) == 0 {
		return fmt.Errorf("%w: an override needs at least one rate", ErrInvalid)
	}
	var override []ratelimit.Rate
	for _, text := range rates {
		r, err := parseRate(text)
		if err != nil {
			return fmt.Errorf("%w: %w", ErrInvalid, err)
		}
		override = append(override, r)
	}
	merged := ratelimit.WithOverride(lim.Rates, override)
	if err := cmp.Or(ratelimit.ValidateRates(override), ratelimit.ValidateRates(merged)); err != nil {
		return fmt.Errorf("%w: %w", ErrInvalid, err)
	}
	return l.update(ctx, "set", name, key, func(ctx context.Context, hash ratelimit.Key) error {
		return l.cluster.Counts.Set(ctx, name, hash, override)
	})
}

// Unset removes the override of one key, if it has one.
func (l *Limiter) Unset(ctx context.Context, name string, key api.LimitKey) error {
	return l.update(ctx, "unset", name, key, func(ctx context.Context, hash ratelimit.Key) error {
		_, err := l.cluster.Counts.Unset(ctx, name, hash)
		return err
	})
}

func (l *Limiter) findKey(name string, key api.LimitKey) (charge, error) {
	lim, err := l.find(name)
	if err != nil {
		return charge{}, err
	}
	id, _, err := lim.resolve(key)
	return charge{limit: lim, id: id, cost: lim.Cost}, err
}

// update runs an operator's change to one key and logs it.
func (l *Limiter) update(ctx context.Context, command, name string, key api.LimitKey, op func(context.Context, ratelimit.Key) error) error {
	c, err := l.findKey(name, key)
	if err != nil {
		return err
	}
	var hash ratelimit.Key
	err = l.await(ctx, time.Now(), func(ctx context.Context) error {
		salt, err := l.cluster.Counts.Salt(ctx)
		if err != nil {
			return err
		}
		hash = c.id.hash(&salt)
		return op(ctx, hash)
	})
	switch {
	case errors.Is(err, ratelimit.ErrTooManyOverrides):
		return fmt.Errorf("%w: %w", ErrInvalid, err)
	case err != nil:
		return fmt.Errorf("%w: %w", ErrUnavailable, err)
	}
	l.log.Info("limit key changed by an operator", "command", command, "limit", name, "key", c.id.label().format(hash))
	return nil
}
