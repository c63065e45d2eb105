package ratelimit

import (
	"math"
	"slices"
	"time"

	"github.com/cohortd/cohort/cachefsm/op"
)

// These constants determine the replicated state. Changing one requires a new op.FormatLevel.
const (
	// allowanceLease is how long after a report its holder may admit requests from memory.
	allowanceLease = 5 * time.Second
	// silentAfter is the time without a report after which no debit waits for a holder.
	silentAfter = 1500 * time.Millisecond
	// ackWait is how long debits wait for the acknowledgements of a fence.
	ackWait = 500 * time.Millisecond
	// debitRetry is the longest time for which a debit waits before it is repeated.
	debitRetry = 100 * time.Millisecond

	// An allowance is this fraction of N: the first in a window of up to one minute, the second in any other rate.
	shortDivisor, longDivisor = 64, 4096

	// A burst rate has an allowance of 1, although N is below shortDivisor. With a smaller N or a longer period, the reserve
	// after a crash would cost a client too much for too long.
	minBurstCount  = 10
	maxBurstPeriod = 10 * time.Second

	maxHolders    = 256     // in one limit
	maxReportKeys = 1 << 15 // keeps a report below op.MaxOp
)

// AllowanceSize returns the cost per key that one node may admit from memory before it has been committed. It is 0 if
// a rate is a concurrency, has a period below one second or admits fewer than 64 requests. In a window of up to 10 s,
// 10 requests are enough.
func AllowanceSize(rates []Rate) int64 {
	size := int64(MaxCount)
	for _, r := range rates {
		switch {
		case r.Kind == Concurrency || (r.Kind == Window && r.Period < time.Second):
			return 0
		case r.Kind == Window && r.Period <= maxBurstPeriod && r.N >= minBurstCount:
			size = min(size, maxAllowance(r.N))
		case r.N < shortDivisor:
			return 0
		case r.Kind == Window && r.Period <= time.Minute:
			size = min(size, r.N/shortDivisor)
		default:
			size = min(size, max(r.N/longDivisor, 1))
		}
	}
	return size
}

// maxAllowance returns the largest allowance of a key in a rate of n.
func maxAllowance(n int64) int64 { return max(1, n/shortDivisor) }

// MaxReserve returns the largest sum of allowances in a rate. A node that would exceed it gets no allowance.
func MaxReserve(r Rate, voters int64) int64 { return max(r.N/8, voters) }

// holder is the replicated record of one allowance.
type holder struct {
	id       uint64 // random for each acquisition, so that a restarted node cannot release what it has lost
	seq      uint64 // of the last report
	seen     uint64 // the holder has acknowledged the fences up to this serial number
	rates    []Rate // as the holder defines the limit; never modified
	size     int64  // AllowanceSize(rates)
	reported time.Duration
	expires  time.Duration // when it counts against none of its rates any longer
	leaseEnd calendar      // the periods in which its lease ends; now is not used
}

// allowance returns the holder's allowance for a key with the given override, which may be nil. It is scaled by the
// smallest whole factor by which the override raises a rate, and is 0 if the override lowers a rate or adds one. It
// stays within maxAllowance, because no more is reserved for a lost holder.
func (h *holder) allowance(override []Rate) int64 {
	if override == nil {
		return h.size
	}

	factor := int64(MaxCount)
	largest := int64(MaxCount)
	matched := 0
	for _, r := range h.rates {
		n := r.N
		if i := slices.IndexFunc(override, r.samePeriod); i >= 0 {
			n = override[i].N
			matched++
		}
		factor = min(factor, n/r.N)
		largest = min(largest, maxAllowance(n))
	}

	if matched < len(override) {
		return 0
	}
	return min(factor*h.size, largest)
}

// reserved returns how much of the rate r must be kept free for the holder's unreported admissions of a key.
func (h *holder) reserved(r Rate, override []Rate, at time.Duration, cal calendar) int64 {
	switch end := h.reported + allowanceLease; {
	case r.Kind == Concurrency:
		return 0
	case end > at:
		return h.allowance(override)
	case h.stillCounts(r, end, at, cal):
		// The holder is lost, but it may have used its whole allowance up to the end of its lease.
		// The bound has an effect only if N was lowered since. A lost holder could otherwise block every key.
		return min(h.allowance(override), maxAllowance(r.N))
	}
	return 0
}

// stillCounts reports whether an admission at end, the end of the holder's lease, counts in the rate r at the time at.
func (h *holder) stillCounts(r Rate, end, at time.Duration, cal calendar) bool {
	if r.Kind == Window {
		return end+r.Period > at
	}
	return cal.left(newSeries(r.Kind, h.leaseEnd.end(r.Kind))) > 0
}

// renew extends the holder's lease. cal and leaseEnd are its wall clock now and at the end of the lease.
func (h *holder) renew(at time.Duration, cal, leaseEnd calendar) {
	h.reported = at
	h.leaseEnd.dayEnd = max(h.leaseEnd.dayEnd, leaseEnd.dayEnd)
	h.leaseEnd.monthEnd = max(h.leaseEnd.monthEnd, leaseEnd.monthEnd)
	for _, r := range h.rates {
		left := r.Period
		if r.Kind != Window {
			left = cal.until(leaseEnd.end(r.Kind)) + quotaGrace(r.Kind)
		}
		h.expires = max(h.expires, at+allowanceLease+left)
	}
}

// holder returns the holder with the given ID, or nil. t may be nil.
func (t *table) holder(id uint64) *holder {
	for i := 0; t != nil && i < len(t.holders); i++ {
		if t.holders[i].id == id {
			return &t.holders[i]
		}
	}
	return nil
}

// reportOp is a decoded report.
type reportOp struct {
	debitItem // without a key and a cost
	leaseEnd  calendar
	id, seq   uint64
	seen      uint64
	voters    int64
	final     bool
	noFences  bool // see Limit.RequestPlans
	admitted  []keyCost
}

// The flags of a report.
const (
	reportFinal = 1 << iota
	reportNoFences
)

type keyCost struct {
	key  Key
	cost int64
}

// report counts the requests that a holder has admitted from memory, and renews its lease. The first report creates the
// holder, or returns op.Full, and the final one deletes it. A repeated report has no effect. An unknown holder gets
// op.NotFound: all of its admissions are more than a period old.
func (s *state) report(d *decoder, serial uint64) op.Code {
	o := d.report()
	if !d.done() {
		return op.Invalid
	}

	s.changed = true
	t := s.table(string(o.limit))
	h := t.holder(o.id)
	switch {
	case h == nil && o.seq > 1:
		return op.NotFound
	case h == nil && !s.hasRoomFor(t, &o):
		return op.Full
	case h == nil: // it admits nothing before its replica has reached this op, and so respects all earlier fences
		t = s.openTable(string(o.limit))
		t.holders = append(t.holders, holder{id: o.id, seen: serial, rates: o.rates, size: AllowanceSize(o.rates)})
		h = t.holder(o.id)
	case o.seq <= h.seq:
		return op.OK
	}

	h.seq = o.seq

	// The acknowledgement is safe because this op also counts everything that the holder admitted before o.seen.
	h.seen = max(h.seen, min(o.seen, serial))
	h.renew(s.at, o.cal, o.leaseEnd)
	if o.final {
		t.holders = slices.DeleteFunc(t.holders, func(h holder) bool { return h.id == o.id })
	}

	for i, item := range o.admitted {
		o.key = item.key
		acct := s.accountFor(s.loaded[0], t, &o.debitItem)
		acct.count(item.cost)
		if !o.noFences {
			acct.fenceIfNearLimit(serial)
		}
		s.save(&acct, &o.debitItem, serial, uint64(i))
		s.loaded[0] = acct.entries
	}
	return op.OK
}

// hasRoomFor reports whether the table t, which may be nil, can take the allowance that a first report requests.
func (s *state) hasRoomFor(t *table, o *reportOp) bool {
	if t == nil {
		return true
	}
	acct := account{table: t, at: s.at, cal: o.cal}
	return len(t.holders) < maxHolders && !slices.ContainsFunc(o.rates, func(r Rate) bool {
		return acct.reserve(r).all+AllowanceSize(o.rates) > MaxReserve(r, o.voters)
	})
}

func (d *decoder) report() (o reportOp) {
	o.limit = d.limit()
	o.maxKeys = int(d.int(1, MaxKeys))
	o.cal = d.calendar()
	o.leaseEnd = d.calendar()
	o.rates = d.rates(nil)
	o.plans = d.plans()
	o.id = d.Uvarint()
	o.seq = uint64(d.int(1, math.MaxInt64))
	o.seen = d.Uvarint()
	o.voters = d.int(1, maxHolders)
	flags := d.int(0, reportFinal|reportNoFences)
	o.final = flags&reportFinal != 0
	o.noFences = flags&reportNoFences != 0
	o.replaced = d.int(0, 1) == 1
	d.require(AllowanceSize(o.rates) > 0 && (o.leaseEnd.now-o.cal.now)*int64(time.Millisecond) == int64(allowanceLease))
	n := d.int(0, maxReportKeys)
	o.admitted = make([]keyCost, 0, min(n, int64(d.Len())))
	for ; n > 0 && d.OK(); n-- {
		o.admitted = append(o.admitted, keyCost{d.key(), d.int(1, MaxCount)})
	}
	return o
}

func (o *reportOp) encode() []byte {
	b := appendHeader(make([]byte, 0, 160+20*len(o.admitted)), kindReport)
	b = op.AppendBytes(b, o.limit)
	b = appendInt(b, o.maxKeys)
	b = appendCalendar(b, o.cal)
	b = appendCalendar(b, o.leaseEnd)
	b = appendRates(b, o.rates)
	b = op.AppendBytes(b, []byte(o.plans))
	b = op.AppendUvarint(b, o.id)
	b = op.AppendUvarint(b, o.seq)
	b = op.AppendUvarint(b, o.seen)
	b = appendInt(b, o.voters)
	b = append(b, bitIf(o.final, reportFinal)|bitIf(o.noFences, reportNoFences))
	b = append(b, bitIf(o.replaced, 1))
	b = appendInt(b, len(o.admitted))
	for i := range o.admitted {
		b = op.AppendBytes(b, o.admitted[i].key[:])
		b = appendInt(b, o.admitted[i].cost)
	}
	return b
}
