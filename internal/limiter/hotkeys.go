package limiter

import (
	"encoding/binary"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cohortd/cohort/cachefsm/ratelimit"
	"github.com/cohortd/cohort/internal/sys/clock"
)

const (
	hotBuckets = 256
	hotSlots   = 4 // per bucket

	// A key is hot if it has hotDemand requests in one demandInterval on this node.
	hotDemand      = 16
	demandInterval = ratelimit.TokenLifetime

	// spendLimit is the age at which a batch expires. The margin covers a local clock that is 1 % slow together with a
	// leader's clock that is 1 % fast, and a reading that is maxReadingAge old.
	spendLimit = ratelimit.TokenLifetime * 96 / 100
	// maxRefillAge is the age of a batch at which the next one is requested, if commits are fast.
	maxRefillAge = ratelimit.TokenLifetime * 3 / 4
	// prefetchBackoff is the delay after an attempt that yielded no tokens.
	prefetchBackoff = ratelimit.TokenLifetime / 4
)

// batch holds the tokens of one grant. It is safe for concurrent use.
type batch struct {
	grant *ratelimit.Grant
	sent  clock.Reading // taken before the prefetch op was submitted
	left  atomic.Int64  // 0 or below if no token can be spent
}

func newBatch(g *ratelimit.Grant, sent clock.Reading) *batch {
	b := &batch{grant: g, sent: sent}
	b.left.Store(g.Tokens)
	return b
}

// spend admits one request at the time now, if the batch has a token and has not expired.
func (b *batch) spend(now clock.Reading) (d ratelimit.Decision, ok bool) {
	age := now.MaxSince(b.sent)
	if age >= spendLimit {
		return d, false
	}
	left := b.left.Add(-1)
	if left < 0 {
		return d, false
	}
	return b.grant.Decision(b.grant.Tokens-left, age), true
}

// finished reports whether the batch is of no further use at the time now.
func (b *batch) finished(now clock.Reading) bool {
	return b.left.Load() <= 0 || now.MaxSince(b.sent) >= spendLimit
}

// close takes the remaining tokens, so that no request can spend them.
func (b *batch) close() ratelimit.Unused {
	return ratelimit.Unused{Grant: b.grant, Tokens: max(b.left.Swap(0), 0)}
}

// hotKeys measures the request rates of the busiest keys in constant memory, and decides when to prefetch and how much.
// A request under several limits has one key, made of all its keys and costs. hotKeys reads no clock, and admits nothing
// itself. It is safe for concurrent use.
type hotKeys struct {
	buckets [hotBuckets]struct {
		mu    sync.Mutex
		slots [hotSlots]hotSlot
	}
}

type hotSlot struct {
	id              uint64
	since           time.Time // start of the current interval
	count, previous int64     // requests in the current interval and in the one before it
	older, batch    *batch    // older is spent first
	refillAt        time.Time // when the next batch is due
	retryAt         time.Time // no prefetch starts before this time
	fetching        bool
}

// hotID returns the key of a request in hotKeys. A collision only costs speed, because a grant knows its checks.
func hotID(checks []ratelimit.Check) (id uint64) {
	const prime = 1099511628211 // of 64-bit FNV
	for i := range checks {
		c := &checks[i]
		id = (id^binary.LittleEndian.Uint64(c.Key[:]))*prime + uint64(c.Cost)
		for j := range len(c.Limit) {
			id = (id ^ uint64(c.Limit[j])) * prime
		}
	}
	return id
}

// demand returns the number of requests to expect in one demandInterval.
func (s *hotSlot) demand(now time.Time) int64 {
	if age := now.Sub(s.since); age >= 2*demandInterval {
		s.since, s.count, s.previous = now, 0, 0
	} else if age >= demandInterval {
		s.since, s.count, s.previous = s.since.Add(demandInterval), 0, s.count
	}
	return max(s.count, s.previous)
}

// observe counts a request and returns the batches of its key in the order in which to spend them; either can be nil.
// If want is positive, the caller should prefetch that many tokens, and must then call fetched. Only one caller at a time
// is asked to do so for a key.
func (h *hotKeys) observe(id uint64, now time.Time) (batches [2]*batch, want int64) {
	bucket := &h.buckets[id%hotBuckets]
	bucket.mu.Lock()
	defer bucket.mu.Unlock()
	s := findHotSlot(&bucket.slots, id, now)
	if s == nil {
		return batches, 0
	}
	demand := s.demand(now)
	s.count++
	batches = [2]*batch{s.older, s.batch}
	stocked := s.batch != nil && s.batch.left.Load() > s.batch.grant.Tokens/4 && now.Before(s.refillAt)
	if demand < hotDemand || stocked || s.fetching || now.Before(s.retryAt) {
		return batches, 0
	}
	s.fetching = true
	return batches, min(demand, ratelimit.MaxTokens)
}

// fetched ends the prefetch that observe asked for at the time start. b is the new batch, or nil if there is none.
func (h *hotKeys) fetched(id uint64, b *batch, start, now time.Time) {
	bucket := &h.buckets[id%hotBuckets]
	bucket.mu.Lock()
	defer bucket.mu.Unlock()
	s := findHotSlot(&bucket.slots, id, now) // a key keeps its slot while it is fetching
	s.fetching = false
	if b == nil {
		s.retryAt = now.Add(prefetchBackoff)
		return
	}
	s.older, s.batch = s.batch, b
	// The next batch should arrive before this one expires, even if its commit takes twice as long.
	s.refillAt = start.Add(min(spendLimit-2*now.Sub(start), maxRefillAge))
}

// findHotSlot returns the slot of a key. A new key replaces the one with the lowest demand, unless all are hot.
func findHotSlot(slots *[hotSlots]hotSlot, id uint64, now time.Time) (coldest *hotSlot) {
	for i := range slots {
		if slots[i].id == id {
			return &slots[i]
		}
	}
	lowest := int64(hotDemand)
	for i := range slots {
		if s := &slots[i]; !s.fetching && s.demand(now) < lowest {
			coldest, lowest = s, s.demand(now)
		}
	}
	if coldest != nil {
		*coldest = hotSlot{id: id, since: now}
	}
	return coldest
}
