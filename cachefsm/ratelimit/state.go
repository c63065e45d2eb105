package ratelimit

import (
	"math"
	"slices"
	"strings"
	"time"

	"github.com/cohortd/cohort/cachefsm/op"
)

// These constants determine the replicated state. Changing one requires a new opVersion.
const (
	// Each log entry sweeps minSweep records of every table, and one more for each sweepInterval since the previous
	// entry. That is a pass over a million keys in about two minutes.
	sweepInterval = 125 * time.Microsecond
	minSweep      = 2
	maxSweep      = 8192

	// An eviction compares evictionSample keys. If all of them are blocked, it looks at up to maxEvictionSample.
	evictionSample    = 16
	maxEvictionSample = 128
	// maxEvictions is the number of evictions per new key. It is above 1 so that a table shrinks to a lowered max-keys.
	maxEvictions = 2
	// blockedLoad is the load of a key that has used up one of its rates.
	blockedLoad = 1 << 16
)

// state is the replicated state. It depends only on the applied ops and their timestamps.
type state struct {
	at       time.Duration
	salt     Salt
	salted   bool // the salt has been set
	diverged bool
	serial   uint64   // number of ops applied since the salt was set
	tables   []*table // sorted by name

	changed bool // not replicated: a report was applied or a key was fenced since Replica last reset it

	// Buffers that are reused between ops.
	items   [MaxChecks]debitItem
	loaded  [MaxChecks]entries
	scratch entries
}

func (s *state) search(name string) (int, bool) {
	return slices.BinarySearchFunc(s.tables, name, func(t *table, name string) int { return strings.Compare(t.name, name) })
}

// table returns the table of a limit, or nil.
func (s *state) table(name string) *table {
	if i, ok := s.search(name); ok {
		return s.tables[i]
	}
	return nil
}

// openTable returns the table of a limit, creating it if necessary.
func (s *state) openTable(name string) *table {
	i, ok := s.search(name)
	if !ok {
		s.tables = slices.Insert(s.tables, i, newTable(name))
	}
	return s.tables[i]
}

// advance moves the clock to at and removes a bounded number of expired keys.
func (s *state) advance(at time.Duration) {
	n := minSweep + int(min(max(at-s.at, 0)/sweepInterval, maxSweep))
	s.at = max(s.at, at)
	for _, t := range s.tables {
		t.sweep(n, s.at)
		t.holders = slices.DeleteFunc(t.holders, func(h holder) bool { return h.expires <= s.at })
	}
	s.tables = slices.DeleteFunc(s.tables, func(t *table) bool {
		return t.len == 0 && len(t.overrides) == 0 && t.evictions == 0 && len(t.holders) == 0
	})
}

// apply applies one op. A malformed op returns op.Invalid and changes nothing. If this replica has diverged,
// the result is op.Refused.
func (s *state) apply(o []byte) op.Result {
	d := newDecoder(o)
	kind, version := d.Byte(), d.Byte()
	switch {
	case version > opVersion:
		return s.diverge()
	case !d.OK() || version != opVersion || kind < kindInit || kind > kindReport:
		return op.Result{Code: op.Invalid}
	case s.diverged:
		return op.Result{Code: op.Refused}
	case kind == kindInit:
		return s.init(&d)
	case !s.salted:
		return op.Result{Code: op.Invalid}
	}
	var r op.Result
	serial := s.serial + 1
	switch kind {
	case kindDebit:
		r = s.debit(&d, serial)
	case kindReport:
		r.Code = s.report(&d, serial)
	case kindFinish:
		r.Code = s.finish(&d)
	case kindRenew:
		r.Code = s.renew(&d)
	case kindReset:
		r.Code = s.reset(&d)
	case kindSet:
		r.Code = s.set(&d)
	case kindUnset:
		r.Code = s.unset(&d)
	}
	if r.Code != op.Invalid {
		s.serial, r.Num = serial, int64(serial)
	}
	return r
}

// diverge discards the state, which is known to differ from that of the other replicas, so that no decision is based
// on it. Only a snapshot from another replica repairs it.
func (s *state) diverge() op.Result {
	*s = state{at: s.at, diverged: true}
	return op.Result{Code: op.Refused}
}

// init sets the salt. The first proposal wins, and every proposal returns the winner.
func (s *state) init(d *decoder) op.Result {
	salt := d.Bytes()
	if !d.done() || len(salt) != len(s.salt) {
		return op.Result{Code: op.Invalid}
	}
	if !s.salted {
		s.salt, s.salted = Salt(salt), true
	}
	return op.Result{Bytes: slices.Clone(s.salt[:])}
}

// debit checks all limits of the op, and debits them only if none refuses the request. If the answer depends on
// admissions that may be unreported, it fences those keys instead.
func (s *state) debit(d *decoder, serial uint64) op.Result {
	items := s.items[:d.debit(&s.items)]
	if !d.done() {
		return op.Result{Code: op.Invalid}
	}
	var rateBuf [MaxRates]RateStatus
	var accounts [MaxChecks]account
	var over, undecided [MaxChecks]bool
	outcome := byte(outcomeAllowed)
	for i := range items {
		c := &items[i]
		accounts[i] = s.account(s.loaded[i], s.table(string(c.limit)), c.key, c.rates, s.at, c.cal)
		st := accounts[i].status(rateBuf[:0], c.cost)
		switch over[i] = st.Over; {
		case c.shadow: // neither refuses nor delays
		case st.Over:
			outcome = outcomeRefused
		case st.undecided && outcome != outcomeRefused:
			outcome, undecided[i] = outcomeWait, true
		}
	}

	b := append(appendInt(make([]byte, 0, 16+64*len(items)), s.at), outcome)
	for i := range items {
		c, k := &items[i], &accounts[i]
		var tokenBuf [(2 + MaxRates) * 10]byte
		token := tokenBuf[:0]
		if outcome == outcomeAllowed && !over[i] {
			token = s.debitLimit(token, c, k, serial)
		} else if outcome == outcomeWait && undecided[i] {
			k.extendFence(serial, ackWait+debitRetry)
			s.save(k, c, serial, 0)
		}
		st := k.status(rateBuf[:0], c.cost)
		if !over[i] {
			st = Status{Overridden: st.Overridden, Rates: st.Rates} // the result describes this request, not the next one
		}
		b = op.AppendBytes(appendStatus(b, st), token)
		s.loaded[i], c.limit = k.entries, nil // do not keep the log entry in memory
	}
	return op.Result{Bytes: b}
}

// debitLimit debits all rates of one limit, and appends the token that a finish op needs to token.
func (s *state) debitLimit(token []byte, c *debitItem, k *account, serial uint64) []byte {
	if k.table == nil {
		k.table = s.openTable(string(c.limit))
	}
	generation := serial
	if k.pos >= 0 {
		generation = k.table.record(k.pos).generation
	}
	token = appendInt(op.AppendUvarint(token, generation), s.at)
	for _, r := range k.rates {
		var debited series
		if k.entries, debited = k.debit(r, c.cost, int64(serial), s.at, c.cal); debited != slotSeries {
			token = appendInt(token, debited)
		}
	}
	k.fenceIfNearLimit(serial)
	s.save(k, c, serial, 0)
	return token
}

// save stores the entries of the key of c, which is the nth key of its limit in the op. A new key may evict others.
func (s *state) save(k *account, c *debitItem, serial, n uint64) {
	t := k.table
	s.changed = s.changed || t.lastFence == serial
	if k.pos >= 0 {
		t.store(k.pos, k.entries)
		return
	}
	for i := uint64(0); i < maxEvictions && t.evictable() >= c.maxKeys && k.override == nil; i++ {
		s.evict(t, c, n<<40+serial*maxEvictions+i)
	}
	t.insert(c.key, serial, k.entries)
}

// evict removes one key from a sample of those without an override: an expired key if there is one, and otherwise the
// key with the lowest load. The sample is a pseudo-random function of seed, so it is the same on every replica.
func (s *state) evict(t *table, c *debitItem, seed uint64) {
	victim, lowest := 0, int64(math.MaxInt64)
	for i := range min(t.evictable(), maxEvictionSample) {
		pos := t.pinned + i // a small table is searched completely
		if t.evictable() > maxEvictionSample {
			if i >= evictionSample && lowest < blockedLoad {
				break
			}
			pos = t.pinned + int(mix(seed*maxEvictionSample+uint64(i))%uint64(t.evictable()))
		}
		load, counts := s.load(t, pos, c)
		if !counts {
			t.remove(pos)
			return
		}
		if load < lowest {
			victim, lowest = pos, load
		}
	}
	t.remove(victim)
	t.evictions++
}

// load returns the used share of a key's fullest rate, scaled to blockedLoad. counts is false if the key uses nothing
// of any rate.
func (s *state) load(t *table, pos int, c *debitItem) (load int64, counts bool) {
	s.scratch = t.load(s.scratch[:0], pos, s.at).inherit(c.rates, s.at)
	for _, r := range c.rates {
		used, _ := s.scratch.usage(r, s.at, c.cal)
		load, counts = max(load, min(used, r.N)*blockedLoad/r.N), counts || used > 0
	}
	return load, counts
}

// finish frees the slots of a request and refunds its cost.
func (s *state) finish(d *decoder) op.Code {
	items := make([]finishItem, 0, MaxChecks)
	for range d.int(1, MaxChecks) {
		items = append(items, d.finishItem())
	}
	if !d.done() {
		return op.Invalid
	}
	for _, f := range items {
		t := s.table(string(f.limit))
		pos := t.find(f.key)
		if pos < 0 || t.record(pos).generation != f.generation {
			continue
		}
		es := t.load(s.scratch[:0], pos, s.at)
		if i := es.findSlot(f.slot); i >= 0 {
			es = slices.Delete(es, i, i+1)
		}
		for _, debited := range f.series {
			if debited != 0 {
				es = es.refund(debited, f.debited, f.refund)
			}
		}
		t.store(pos, es)
		s.scratch = es
	}
	return op.OK
}

// renew extends concurrency slots. A slot that has expired or was freed stays free.
func (s *state) renew(d *decoder) op.Code {
	type renewal struct {
		target
		slot int64
	}
	var renewals []renewal
	for n := d.int(1, maxRenewals); n > 0 && d.OK(); n-- {
		renewals = append(renewals, renewal{d.target(), d.int(1, math.MaxInt64)})
	}
	if !d.done() {
		return op.Invalid
	}
	for _, r := range renewals {
		t := s.table(string(r.limit))
		pos := t.find(r.key)
		s.scratch = t.load(s.scratch[:0], pos, s.at)
		if i := s.scratch.findSlot(r.slot); i >= 0 {
			s.scratch[i].expires = s.at + slotTTL
			t.store(pos, s.scratch)
		}
	}
	return op.OK
}

// reset forgets the counts of a key.
func (s *state) reset(d *decoder) op.Code {
	target := d.target()
	if !d.done() {
		return op.Invalid
	}
	t := s.table(string(target.limit))
	pos := t.find(target.key)
	if pos < 0 || t.expired(pos, s.at) {
		return op.NotFound
	}
	t.remove(pos)
	return op.OK
}

// set overrides the rates of a key.
func (s *state) set(d *decoder) op.Code {
	target, rates := d.target(), d.rates(nil)
	if !d.done() {
		return op.Invalid
	}
	t := s.openTable(string(target.limit))
	if _, ok := t.overrides[target.key]; !ok && len(t.overrides) >= MaxOverrides {
		return op.Full
	}
	t.overrides[target.key] = rates
	t.pin(t.find(target.key))
	return op.OK
}

// unset removes the override of a key.
func (s *state) unset(d *decoder) op.Code {
	target := d.target()
	if !d.done() {
		return op.Invalid
	}
	t := s.table(string(target.limit))
	if t == nil || t.overrides[target.key] == nil {
		return op.NotFound
	}
	delete(t.overrides, target.key)
	t.unpin(t.find(target.key))
	return op.OK
}
