package ratelimit

import (
	"bytes"
	"cmp"
	"slices"
	"time"

	"github.com/cohortd/cohort/cachefsm/op"
)

// verdict is the decision about a debit op.
type verdict struct {
	outcome byte
	delay   time.Duration
	over    [MaxChecks]bool // the cost does not fit now
	fence   [MaxChecks]bool // the answer depends on admissions of this key that may be unreported
	queues  [MaxChecks]bool // the request waits for a slot of this limit, or has done so
	books   [MaxChecks]bool // a booking must include this limit
	blocks  [MaxChecks]bool // the request starts a block, also in shadow mode
}

// decide decides a debit op without changing its accounts. A limit in shadow mode neither refuses nor delays.
func decide(items []debitItem, accounts []account, terms *debitTerms) (v verdict) {
	var rateBuf [MaxRates]RateStatus
	var refused, full, blocked, undecided bool
	for i := range items {
		c := &items[i]
		acct := &accounts[i]
		st := acct.status(rateBuf[:0], c.cost)
		v.over[i] = st.Over
		v.blocks[i] = c.wait == 0 && st.startsBlock(c.block)
		if c.shadow {
			continue
		}

		tooLate := st.Over && !st.mayFitWithin(c.wait)
		queueFull := st.full && acct.queuedBefore(acct.ticket) >= MaxQueue
		refused = refused || tooLate || queueFull
		full = full || st.full
		blocked = blocked || st.Over
		undecided = undecided || st.undecided
		v.delay = max(v.delay, st.delay)
		v.fence[i] = st.undecided
		v.queues[i] = st.full || (acct.ticket != 0 && acct.findSlot(acct.ticket) >= 0)
		v.books[i] = st.Over || terms.awaited&(1<<i) != 0
	}

	switch {
	case refused:
		v.outcome = outcomeRefused
	case full:
		v.outcome = outcomeQueued
	case blocked:
		v.book(items, accounts, terms.grace)
	case undecided:
		v.outcome = outcomeFenced
	default:
		v.outcome = outcomeAllowed
	}
	return v
}

// book finds the earliest time at which the request fits in the limits of v.books. A booking is counted in the current
// period of a quota, so it cannot be in the next one; such a request is repeated later instead.
func (v *verdict) book(items []debitItem, accounts []account, grace time.Duration) {
	var booked time.Duration
	possible, fenced := true, false
	for i := range items {
		if c := &items[i]; v.books[i] {
			delay, unacknowledged := accounts[i].earliestBooking(c.cost)
			v.fence[i] = delay > c.wait && unacknowledged
			booked = max(booked, delay)
			possible = possible && delay <= c.wait
			fenced = fenced || v.fence[i]
		}
	}

	for i := range items {
		possible = possible && (!v.books[i] || !accounts[i].quotaEndsWithin(booked+grace))
	}

	switch {
	case fenced:
		v.outcome = outcomeFenced
	case possible:
		v.outcome = outcomeAllowed
		v.delay = booked
	default:
		v.outcome = outcomeLater
	}
}

// debit checks all limits of the op, and debits them only if none refuses the request.
func (s *state) debit(d *decoder, serial uint64) op.Result {
	terms, n := d.debit(&s.items)
	if !d.done() || (terms.ttl > 0 && !s.reservations.accepts(&terms, n)) {
		return op.Result{Code: op.Invalid}
	}

	items := s.items[:n]
	for i := range items {
		if terms.ttl > 0 && s.reservations.isFull(items[i].limit) {
			return op.Result{Code: op.Full, Bytes: bytes.Clone(items[i].limit)}
		}
	}

	var accounts [MaxChecks]account
	for i := range items {
		c := &items[i]
		accounts[i] = s.accountFor(s.loaded[i], s.table(string(c.limit)), c)
		accounts[i].ticket = terms.ticket
		accounts[i].blocks = c.blockRules
	}

	// All limits are decided before any is changed, so the debit is atomic.
	v := decide(items, accounts[:n], &terms)

	var rateBuf [MaxRates]RateStatus
	var receipts []byte
	slot := cmp.Or(terms.ticket, int64(serial))
	b := appendOutcome(make([]byte, 0, 24+64*n), s.at, v.outcome, v.delay)
	for i := range items {
		c := &items[i]
		acct := &accounts[i]
		var tokenBuf [(2 + MaxRates) * 10]byte
		token := tokenBuf[:0]
		deferred := v.outcome == outcomeAllowed && v.delay > 0 && !v.books[i]
		admitted := v.outcome == outcomeAllowed && !deferred && !(c.shadow && v.over[i])
		switch {
		case admitted:
			token = s.debitLimit(token, c, acct, &terms, v.delay, serial)
			if terms.ttl > 0 {
				receipts = append(receipts, c.encoded...)
				receipts = appendReceipt(receipts, slot, token)
				receipts = appendInt(receipts, s.at)
			}
		case v.blocks[i]:
			acct.entries = append(acct.entries, entry{series: series(c.startedKind()), expires: s.at + c.block})
			s.save(acct, c, serial, 0)
		case deferred && v.queues[i]: // the ticket would keep a slot free during the wait
			acct.entries = acct.withoutSlot(terms.ticket)
			s.served = acct.appendServed(s.served)
			s.save(acct, c, serial, 0)
		case v.outcome == outcomeQueued && v.queues[i]:
			token = s.enqueue(token, c, acct, slot, serial)
		case v.outcome == outcomeFenced && v.fence[i]:
			acct.extendFence(serial, ackWait+debitRetry)
			s.save(acct, c, serial, 0)
		}

		st := acct.status(rateBuf[:0], c.cost)
		if admitted || !v.over[i] {
			st = Status{Overridden: st.Overridden, Rates: st.Rates} // the result describes this request, not the next one
		}

		st.deferred = deferred
		st.startedBlock = v.blocks[i]
		b = appendStatus(b, st)
		b = op.AppendBytes(b, token)

		s.loaded[i] = acct.entries
		*c = debitItem{rates: c.rates} // do not keep the log entry in memory
	}

	if terms.ttl > 0 && v.outcome == outcomeAllowed {
		s.reservations.addOrComplete(terms.id, reservation{created: s.at, expires: s.at + v.delay + terms.ttl, receipts: receipts})
	}
	return op.Result{Bytes: b}
}

// debitLimit debits all rates of one limit for a request that is admitted after delay. It appends the token that a
// finish op needs to token.
func (s *state) debitLimit(token []byte, c *debitItem, acct *account, terms *debitTerms, delay time.Duration, serial uint64) []byte {
	// A booking counts from the latest time at which it may be used, so it cannot leave a window early.
	latest := s.at
	if delay > 0 {
		latest += delay + terms.grace
	}

	token = s.startToken(token, c, acct, latest, serial)
	if terms.ticket != 0 {
		acct.entries = acct.withoutSlot(terms.ticket)
	}

	for _, r := range acct.rates {
		var debited series
		switch {
		case r.Kind == Window:
			debited = acct.countIn(r, c.cost, latest)
		case r.Kind != Concurrency:
			debited = acct.countIn(r, c.cost, s.at)
		case terms.ttl > 0:
			acct.entries = append(acct.entries, entry{slotSeries, s.at + delay + terms.ttl, cmp.Or(terms.ticket, int64(serial))})
		case !terms.instant:
			acct.entries = append(acct.entries, entry{slotSeries, s.at + slotTTL, cmp.Or(terms.ticket, int64(serial))})
		}

		if debited != 0 {
			token = appendInt(token, debited)
		}
	}

	if terms.ticket != 0 {
		s.served = acct.appendServed(s.served)
	}

	acct.fenceIfNearLimit(serial)
	s.save(acct, c, serial, 0)
	return token
}

// enqueue gives a request a ticket in the queue of a limit with a concurrency rate, and appends a token as debitLimit
// does. Every queue is in the order of the tickets, so two requests never wait for each other.
func (s *state) enqueue(token []byte, c *debitItem, acct *account, ticket int64, serial uint64) []byte {
	for _, r := range acct.rates {
		if r.Kind != Concurrency {
			continue
		}

		token = s.startToken(token, c, acct, s.at, serial)
		place := entry{newSeries(ticketKind, r.N), s.at + slotTTL, ticket}
		if i := acct.findSlot(ticket); i >= 0 {
			acct.entries[i] = place
		} else if i := slices.IndexFunc(acct.entries, func(e entry) bool { return e.isTicket() && e.value > ticket }); i >= 0 {
			acct.entries = slices.Insert(acct.entries, i, place)
		} else {
			acct.entries = append(acct.entries, place)
		}
		s.save(acct, c, serial, 0)
	}
	return token
}

// startToken makes sure that acct has a table, and appends the start of a token for a request that is counted at a time.
func (s *state) startToken(token []byte, c *debitItem, acct *account, at time.Duration, serial uint64) []byte {
	if acct.table == nil {
		acct.table = s.openTable(string(c.limit))
	}
	generation := serial
	if acct.pos >= 0 {
		generation = acct.table.record(acct.pos).generation
	}
	b := op.AppendUvarint(token, generation)
	return appendInt(b, at)
}
