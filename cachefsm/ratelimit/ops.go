package ratelimit

import (
	"math"
	"time"

	"github.com/cohortd/cohort/cachefsm/op"
)

// The encoding of ops and results. Numbers are unsigned varints; names, keys and tokens have a length prefix.
//
//	op       = kind version body
//	init     = salt
//	debit    = count { limit key shadow cost max-keys calendar rates }
//	finish   = count { limit key slot refund token }
//	renew    = count { limit key slot }
//	reset    = limit key
//	set      = limit key rates
//	unset    = limit key
//	report   = limit max-keys calendar calendar rates id seq seen voters final count { key cost }
//	calendar = now day-left month-left
//	rates    = count { kind n period }
//	token    = generation time { series }
//
// The result of init has the salt in Bytes. The other results have the op's serial number in Num.
// A debit also returns, in Bytes:
//
//	time outcome { flags retry-after count { kind n period remaining reset } token }
//
// The token is empty if the limit was not debited.
const (
	// FirstKind is the lowest first byte of an op of this package. Lower values belong to the other state machines of
	// the raft group. A number must never be reused.
	FirstKind = 128

	kindInit   = 128
	kindDebit  = 129
	kindFinish = 130
	kindRenew  = 131
	kindReset  = 132
	kindSet    = 133
	kindUnset  = 134
	kindReport = 135

	// opVersion is the second byte of an op. A replica that receives a later version cannot compute
	// the same state as its peers, and reports that it has diverged.
	opVersion = 1

	maxRenewals = 1024 // slots in one renew op
)

// Outcomes of a debit.
const (
	outcomeRefused = iota
	outcomeAllowed
	outcomeWait // nothing was debited; repeat the op when the holders have acknowledged the fences
)

// Flags of a Status in the result of a debit.
const (
	flagOver = 1 << iota
	flagCostTooHigh
	flagOverridden
)

func appendHeader(b []byte, kind byte) []byte { return append(b, kind, opVersion) }

func appendInt[T ~int | ~int64](b []byte, v T) []byte { return op.AppendUvarint(b, uint64(v)) }

func appendTarget(b []byte, limit string, key Key) []byte {
	return op.AppendBytes(op.AppendBytes(b, limit), key[:])
}

func appendRate(b []byte, r Rate) []byte {
	return appendInt(appendInt(append(b, byte(r.Kind)), r.N), r.Period)
}

func appendRates(b []byte, rates []Rate) []byte {
	b = appendInt(b, len(rates))
	for _, r := range rates {
		b = appendRate(b, r)
	}
	return b
}

func bitIf(set bool, value byte) byte {
	if set {
		return value
	}
	return 0
}

func encodeInit(salt Salt) []byte { return op.AppendBytes(appendHeader(nil, kindInit), salt[:]) }

func appendCalendar(b []byte, cal calendar) []byte {
	return appendInt(appendInt(appendInt(b, cal.now), cal.dayEnd-cal.now/1000), cal.monthEnd-cal.now/1000)
}

func encodeDebit(checks []Check) []byte {
	b := appendInt(appendHeader(make([]byte, 0, 96*len(checks)), kindDebit), len(checks))
	for i := range checks {
		c := &checks[i]
		b = append(appendTarget(b, c.Limit, c.Key), bitIf(c.Shadow, 1))
		b = appendInt(appendInt(b, c.Cost), c.MaxKeys)
		b = appendRates(appendCalendar(b, calendarAt(c.Now)), c.Rates)
	}
	return b
}

func appendStatus(b []byte, st Status) []byte {
	b = append(b, bitIf(st.Over, flagOver)|bitIf(st.CostTooHigh, flagCostTooHigh)|bitIf(st.Overridden, flagOverridden))
	b = appendInt(appendInt(b, st.RetryAfter), len(st.Rates))
	for _, r := range st.Rates {
		b = appendInt(appendInt(appendRate(b, r.Rate), r.Remaining), r.Reset)
	}
	return b
}

// decoder reads the fields of an op or a result and checks their ranges.
type decoder struct {
	op.Reader
	invalid bool
}

func newDecoder(b []byte) decoder { return decoder{Reader: op.NewReader(b)} }

func (d *decoder) require(ok bool) { d.invalid = d.invalid || !ok }

// done reports whether all fields were valid and no input remains.
func (d *decoder) done() bool { return !d.invalid && d.Done() }

// int reads a number between lo and hi, which must not be negative. It returns lo for any other number.
func (d *decoder) int(lo, hi int64) int64 {
	v := d.Uvarint()
	if v < uint64(lo) || v > uint64(hi) {
		d.invalid = true
		return lo
	}
	return int64(v)
}

func (d *decoder) duration() time.Duration { return time.Duration(d.int(0, math.MaxInt64)) }

// target is a key in a limit. limit aliases the op.
type target struct {
	limit []byte
	key   Key
}

func (d *decoder) target() target { return target{d.limit(), d.key()} }

func (d *decoder) limit() []byte {
	name := d.Bytes()
	d.require(len(name) >= 1 && len(name) <= MaxName)
	return name
}

func (d *decoder) key() (key Key) {
	b := d.Bytes()
	d.require(len(b) == len(key))
	copy(key[:], b)
	return key
}

func (d *decoder) calendar() (cal calendar) {
	cal.now = d.int(0, maxWallMillis)
	cal.dayEnd = cal.now/1000 + d.int(1, int64(maxDayLeft/time.Second))
	cal.monthEnd = cal.now/1000 + d.int(1, int64(maxMonthLeft/time.Second))
	return cal
}

func (d *decoder) rate() Rate { return Rate{Kind(d.Byte()), d.int(1, MaxCount), d.duration()} }

func (d *decoder) rates(buf []Rate) []Rate {
	for range d.int(1, MaxRates) {
		buf = append(buf, d.rate())
	}
	d.require(ValidateRates(buf) == nil)
	return buf
}

// debitItem is a decoded Check.
type debitItem struct {
	target
	shadow  bool
	cost    int64
	maxKeys int
	cal     calendar
	rates   []Rate
}

// debit decodes the body of a debit op into items, reusing their buffers, and returns how many it filled.
func (d *decoder) debit(items *[MaxChecks]debitItem) int {
	n := int(d.int(1, MaxChecks))
	for i := range n {
		c := &items[i]
		c.target, c.shadow = d.target(), d.int(0, 1) == 1
		c.cost, c.maxKeys = d.int(1, math.MaxInt64), int(d.int(1, MaxKeys))
		c.cal, c.rates = d.calendar(), d.rates(c.rates[:0])
		for j := range i {
			d.require(string(items[j].limit) != string(c.limit))
		}
	}
	return n
}

// finishItem is one limit's part of a finish op.
type finishItem struct {
	target
	slot       int64 // ID of the slot to free, or 0
	refund     int64 // cost to return, or 0
	generation uint64
	debited    time.Duration
	series     [MaxRates]series // the debited series, followed by zeros
}

func (d *decoder) finishItem() finishItem {
	f := finishItem{target: d.target(), slot: d.int(0, math.MaxInt64), refund: d.int(0, MaxCount)}
	token := newDecoder(d.Bytes())
	f.generation, f.debited = token.Uvarint(), token.duration()
	for i := 0; i < MaxRates && token.Len() > 0; i++ {
		f.series[i] = series(token.int(0, math.MaxInt64))
		token.require(f.series[i].valid() && f.series[i] != slotSeries)
	}
	d.require(token.done())
	return f
}

// debitResult is the decoded result of a debit op.
type debitResult struct {
	Decision
	at     time.Duration
	wait   bool
	tokens [MaxChecks][]byte // alias the result
}

// decodeDebitResult decodes the result of a debit op with the given number of checks.
func decodeDebitResult(b []byte, checks int) (r debitResult, ok bool) {
	d := newDecoder(b)
	r.at = d.duration()
	outcome := d.int(outcomeRefused, outcomeWait)
	r.Allowed, r.wait = outcome == outcomeAllowed, outcome == outcomeWait
	r.Limits = make([]Status, checks)
	for i := range r.Limits {
		flags := d.int(0, flagOverridden<<1-1)
		st := Status{Over: flags&flagOver != 0, CostTooHigh: flags&flagCostTooHigh != 0, Overridden: flags&flagOverridden != 0}
		st.RetryAfter = d.duration()
		st.Rates = make([]RateStatus, d.int(1, MaxRates))
		for j := range st.Rates {
			st.Rates[j] = RateStatus{Rate: d.rate(), Remaining: d.int(0, MaxCount), Reset: d.duration()}
		}
		r.Limits[i], r.tokens[i] = st, d.Bytes()
	}
	return r, d.done()
}
