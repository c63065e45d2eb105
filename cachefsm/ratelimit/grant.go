package ratelimit

import (
	"cmp"
	"math"
	"slices"
	"time"

	"github.com/cohortd/cohort/cachefsm/op"
)

// These constants determine the replicated state. Changing one requires a new op version.
const (
	// TokenLifetime is how long after it sent a prefetch op a node may spend the tokens. The state machine counts them
	// as requests that are made this long after the op.
	TokenLifetime = 100 * time.Millisecond
	// MaxTokens is the largest number of tokens in one grant.
	MaxTokens = 1 << 16

	minPrefetchPeriod = time.Second
	// The last reservedRequests of a rate are never prefetched, and one grant takes at most 1/grantDivisor of the rest.
	reservedRequests = 256
	grantDivisor     = 16
	// returnGrace is how long after the end of their lifetime unused tokens can be returned.
	returnGrace = time.Second
	maxGrants   = 1 << 16 // in all limits together
)

// grantable returns the number of tokens that one grant may take from rates, for requests of the given cost.
func grantable(rates []RateStatus, cost int64) int64 {
	n := int64(MaxTokens)
	for _, r := range rates {
		if r.Kind != Window || r.Period < minPrefetchPeriod {
			return 0
		}
		n = min(n, (r.Remaining/cost-reservedRequests)/grantDivisor)
	}
	return max(n, 0)
}

// grant records the tokens of one prefetch op, so that a return can free only those, and only once. A token pays for
// one request in all limits of the op.
type grant struct {
	serial uint64        // of the prefetch op
	at     time.Duration // the time at which the tokens are counted
	tokens int64
	debits []grantDebit // one for each limit; nil once the grant is closed
}

// grantDebit is one limit's part of a grant.
type grantDebit struct {
	limitKey
	cost   int64 // of one token
	series []series
}

type limitKey struct {
	limit string
	key   Key
}

// grants holds the grants that have not expired.
type grants struct {
	list []grant          // in order of serial number, and therefore of time
	open map[limitKey]int // number of open grants for each key; derived from list
}

func (gs *grants) add(g grant) {
	if gs.open == nil {
		gs.open = map[limitKey]int{}
	}
	for _, d := range g.debits {
		gs.open[d.limitKey]++
	}
	gs.list = append(gs.list, g)
}

// close ends the right to return the tokens of g.
func (gs *grants) close(g *grant) {
	for _, d := range g.debits {
		if gs.open[d.limitKey]--; gs.open[d.limitKey] == 0 {
			delete(gs.open, d.limitKey)
		}
	}
	g.debits = nil
}

// hasOpen reports whether tokens of a key may still be returned.
func (gs *grants) hasOpen(limit string, key Key) bool { return gs.open[limitKey{limit, key}] > 0 }

// closeAll closes the grants of a key.
func (gs *grants) closeAll(k limitKey) {
	for i := range gs.list {
		if g := &gs.list[i]; slices.ContainsFunc(g.debits, func(d grantDebit) bool { return d.limitKey == k }) {
			gs.close(g)
		}
	}
}

// expire removes the grants whose tokens can no longer be returned at the time at.
func (gs *grants) expire(at time.Duration) {
	for len(gs.list) > 0 && at-gs.list[0].at >= returnGrace {
		gs.close(&gs.list[0])
		if gs.list = gs.list[1:]; len(gs.list) == 0 {
			*gs = grants{} // release the memory
		}
	}
}

// retryAfter returns the RetryAfter of a key, given the time until its entries expire. Returned tokens can end a
// refusal long before that.
func (gs *grants) retryAfter(limit string, key Key, untilExpiry time.Duration) time.Duration {
	if untilExpiry > returnGrace && gs.hasOpen(limit, key) {
		return returnGrace
	}
	return untilExpiry
}

// grantTokens takes up to want tokens from all limits of the debit that was just applied, and appends the rest of the
// result of a prefetch op to b. It takes none if a limit was over, because such a limit has nothing left.
func (s *state) grantTokens(b []byte, items []debitItem, want int64, serial uint64) []byte {
	g := grant{serial: serial, at: s.at + TokenLifetime, tokens: want}
	var rateBuf [MaxRates]RateStatus
	for i := range items {
		c := &items[i]
		rates, _ := s.table(string(c.limit)).rates(c.key, c.rates)
		g.tokens = min(g.tokens, grantable(s.loaded[i].status(rateBuf[:0], rates, c.cost, s.at, c.cal).Rates, c.cost))
	}
	if g.tokens == 0 || len(s.grants.list) >= maxGrants {
		return appendInt(b, 0)
	}
	b = appendInt(b, g.tokens)
	for i := range items {
		c := &items[i]
		t := s.table(string(c.limit))
		pos := t.find(c.key)
		d := grantDebit{limitKey: limitKey{t.name, c.key}, cost: c.cost}
		token := appendInt(op.AppendUvarint(nil, t.record(pos).generation), g.at)
		rates, _ := t.rates(c.key, c.rates)
		for _, r := range rates {
			window := windowSeries(r.Period)
			s.loaded[i] = s.loaded[i].addToWindow(window, g.at, g.tokens*c.cost)
			d.series, token = append(d.series, window), appendInt(token, window)
		}
		t.store(pos, s.loaded[i])
		g.debits, b = append(g.debits, d), op.AppendBytes(b, token)
	}
	s.grants.add(g)
	return b
}

// returnTokens frees unused tokens and closes their grants. It ignores a grant that is unknown, expired or closed.
func (s *state) returnTokens(d *decoder) op.Code {
	type unused struct {
		serial uint64
		tokens int64
	}
	var all []unused
	for n := d.int(1, maxReturns); n > 0 && d.OK(); n-- {
		all = append(all, unused{uint64(d.int(1, math.MaxInt64)), d.int(0, MaxTokens)})
	}
	if !d.done() {
		return op.Invalid
	}
	for _, u := range all {
		i, ok := slices.BinarySearchFunc(s.grants.list, u.serial, func(g grant, serial uint64) int { return cmp.Compare(g.serial, serial) })
		if !ok {
			continue
		}
		g := &s.grants.list[i]
		for _, debit := range g.debits {
			t := s.table(debit.limit)
			pos := t.find(debit.key)
			if pos < 0 {
				continue
			}
			s.scratch = t.load(s.scratch[:0], pos, s.at)
			for _, window := range debit.series {
				s.scratch = s.scratch.refund(window, g.at, min(u.tokens, g.tokens)*debit.cost)
			}
			t.store(pos, s.scratch)
		}
		s.grants.close(g)
	}
	return op.OK
}
