package ratelimit

import (
	"hash/maphash"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cohortd/cohort/internal/sys/clock"
)

const (
	// admitFor is how long after it sent a report a holder admits requests. The margin covers a local clock that is 1 %
	// slow together with a leader's clock that is 1 % fast, and a reading that is maxReadingAge old.
	admitFor      = allowanceLease * 96 / 100
	maxReadingAge = time.Millisecond

	// A node is busy from busyAdmissions within busyWindow until it has none for quietAfter. At such a rate a report saves no
	// write, but the requests no longer wait for the disk.
	busyAdmissions = 5
	busyWindow     = 5 * time.Second
	quietAfter     = 5 * time.Second

	// An allowance of at least minEarlyReport is reported as soon as one key has used half of it.
	minEarlyReport = 8
)

// Limit describes a limit for which a node takes an allowance while it is busy. The fields are those of its checks.
type Limit struct {
	Name    string
	Rates   []Rate // AllowanceSize must be positive
	Plans   Plans
	MaxKeys int
	Zone    *time.Location

	// RequestPlans means that a check may have other rates, with the same periods and no lower N. A report does not know them,
	// so it creates no fences: it would fence every key that has used more than Rates admit.
	RequestPlans bool
}

// AllowanceConfig is the configuration of Allowances.
type AllowanceConfig struct {
	Limits []Limit
	Clock  clock.Clock      // measures the leases
	Now    func() time.Time // reads the clock of Check.Now
	Voters func() int       // returns the number of voters of the raft group
	File   string           // keeps the reports that a shutdown could not commit; empty to discard them
}

// Allowances admits requests from this node's memory, and reports them to the raft group. It holds allowances only
// while Run is running. It is safe for concurrent use.
type Allowances struct {
	client   *Client
	cfg      AllowanceConfig
	limits   map[string]*allowance
	readings readingCache
	refusals recentRefusals // of all limits, including those without an allowance

	suspended atomic.Bool
	holding   atomic.Int32 // number of limits whose allowance has not been returned

	// unfinished holds the reports that Run could not commit: one sequence from the file, and one for each limit.
	unfinished [][][]byte

	// mu guards allowance.current and its fields. It is held while the replica is read, so that a report contains every
	// admission that was decided at an earlier position than the one that it acknowledges.
	mu sync.Mutex
}

// allowance is this node's state for one limit.
type allowance struct {
	Limit
	size     int64
	admitted atomic.Int64  // requests that were, or could have been, admitted from memory; awaitDemand resets it
	refused  atomic.Bool   // the last request for an allowance was refused, because the reserve is full
	wake     chan struct{} // signals that admitted is no longer 0, or that a report is due early
	current  *holding      // nil while requests cannot be admitted from memory
}

// holding is the volatile side of a holder.
type holding struct {
	id, seq      uint64
	renewed      clock.Reading // taken before the last report that the local replica has applied was first sent
	unsent, sent map[Key]int64 // the admitted costs that the local replica lacks; sent is the report in flight
}

// NewAllowances returns the allowances of the node that c belongs to.
func (c *Client) NewAllowances(cfg AllowanceConfig) *Allowances {
	as := &Allowances{client: c, cfg: cfg, limits: map[string]*allowance{}}
	as.refusals.start = time.Now()
	as.refusals.seed = maphash.MakeSeed()
	for _, l := range cfg.Limits {
		as.limits[l.Name] = &allowance{Limit: l, size: AllowanceSize(l.Rates), wake: make(chan struct{}, 1)}
	}
	return as
}

// claim is one limit's part of an admission from memory.
type claim struct {
	*allowance
	holding *holding
	seq     uint64
	renewed clock.Reading
	early   bool // the report should not wait for its interval
}

// Admit admits a request with valid checks from memory, if the allowances of all its limits cover it. If ok is false,
// the request needs a debit. The decision has no receipt, and its remainders omit what other nodes have yet to report.
func (as *Allowances) Admit(checks []Check) (d Decision, ok bool) {
	var buf [MaxChecks]claim
	claims := buf[:len(checks)]
	for i := range checks {
		claims[i].allowance = as.limits[checks[i].Limit]
		if claims[i].allowance == nil {
			return d, false
		}
	}

	limits := as.claim(checks, claims)
	if limits == nil {
		return d, false
	}

	now := as.readings.now(as.cfg.Clock) // after the replica, because the process can pause in between
	for i := range claims {
		if now.MaxSince(claims[i].renewed) >= admitFor {
			as.withdraw(checks, claims)
			return d, false
		}
	}

	for i := range claims {
		claims[i].admitted.Add(1)
		if claims[i].early {
			claims[i].signal()
		}
	}
	return Decision{Allowed: true, Limits: limits}, true
}

// claim adds the costs to the unsent admissions of all limits, or returns nil and changes nothing.
func (as *Allowances) claim(checks []Check, claims []claim) (limits []Status) {
	var buf [2 * (windowBuckets + 2)]entry
	as.mu.Lock()
	defer as.mu.Unlock()

	r := as.client.replica
	r.mu.RLock()
	defer r.mu.RUnlock()

	for i := range checks {
		c := &checks[i]
		own := claims[i].current
		if own == nil || len(own.unsent) >= maxReportKeys {
			return nil
		}

		// Use the time of the last log entry. At the estimated time, a fence that debits still rely on may be over.
		t := r.state.table(c.Limit)
		acct := r.state.account(buf[:], t, c.Key, c.Rates, c.Plans, r.state.at, c.calendar(t))
		acct.blocks = c.blockRules()
		h := t.holder(own.id)

		// A report in flight still uses the allowance, because the replica may lack its costs.
		pending := own.unsent[c.Key] + own.sent[c.Key] + min(c.Cost, MaxCount)
		if h == nil || !acct.permits(h, pending) {
			return nil
		}

		size := h.allowance(acct.override)
		claims[i] = claim{
			allowance: claims[i].allowance,
			holding:   own,
			seq:       own.seq,
			renewed:   own.renewed,
			early:     size >= minEarlyReport && pending >= size/2,
		}
		acct.count(pending)
		st := acct.status(make([]RateStatus, 0, len(acct.rates)), 0)
		limits = append(limits, Status{Overridden: st.Overridden, Rates: st.Rates})
	}

	for i := range checks {
		claims[i].holding.unsent[checks[i].Key] += checks[i].Cost
	}
	return limits
}

// withdraw undoes claim. A cost that a report has taken in the meantime stays counted, which errs towards refusing.
func (as *Allowances) withdraw(checks []Check, claims []claim) {
	as.mu.Lock()
	defer as.mu.Unlock()
	for i, c := range checks {
		if own := claims[i].holding; own.seq == claims[i].seq {
			own.unsent[c.Key] -= c.Cost
			if own.unsent[c.Key] == 0 {
				delete(own.unsent, c.Key)
			}
		}
	}
}

// Debited records that a debit has admitted a request. Enough of those make the node take allowances.
func (as *Allowances) Debited(checks []Check) {
	for i := range checks {
		if a := as.limits[checks[i].Limit]; a == nil || checks[i].Cost > a.size {
			return // an allowance would not have helped
		}
	}
	for i := range checks {
		a := as.limits[checks[i].Limit]
		if a.admitted.Add(1) == 1 {
			a.signal()
		}
	}
}

// Refused reports whether this node got no allowance for a limit when it last asked, because the sum of all allowances
// would have exceeded MaxReserve.
func (as *Allowances) Refused(limit string) bool {
	return as.limits[limit] != nil && as.limits[limit].refused.Load()
}

func (a *allowance) signal() {
	select {
	case a.wake <- struct{}{}:
	default:
	}
}

// readingCache saves the system calls of a clock reading for most requests. It is safe for concurrent use.
type readingCache struct{ last atomic.Pointer[cachedReading] }

type cachedReading struct {
	clock.Reading
	mono time.Time // taken before Reading
	wall int64     // the same instant in Unix nanoseconds
}

// now returns a reading of c that is at most maxReadingAge old. Go's monotonic clock stops during a suspend, but the wall
// clock does not, so a reading is reused only if it is recent on both. Setting the wall clock just causes a new reading.
func (r *readingCache) now(c clock.Clock) clock.Reading {
	recent := func(age time.Duration) bool { return age >= 0 && age < maxReadingAge }
	last := r.last.Load()
	t := time.Now()
	if last == nil || !recent(t.Sub(last.mono)) || !recent(time.Duration(t.UnixNano()-last.wall)) {
		last = &cachedReading{c.Now(), t, t.UnixNano()}
		r.last.Store(last)
	}
	return last.Reading
}
