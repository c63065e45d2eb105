// Package ratelimit is the deterministic state machine behind cohort's rate limits, and the client that submits its
// ops. It counts sliding windows, calendar quotas and concurrency slots per limit and key. Ops carry their rates and
// calendar periods, so applying one reads no configuration, clock or zone data.
//
// # Why the guarantee holds in real time
//
// A window rate admits at most N in any interval of one period. The state machine enforces this on cluster time, the
// timestamps of the log entries. Two properties carry it over to real time:
//
//   - The leader takes an entry's timestamp after the request arrived and before the reply is sent. The commit may come
//     much later, but that delays only the reply. A retried op keeps the result of its first application.
//   - Between two timestamps, cluster time advances no more than real time. A leader adds its own elapsed time to the
//     last committed timestamp, which was taken before it was elected. Elections and restarts therefore lose time.
//
// Two admissions that are a period apart in cluster time are thus at least a period apart in real time, up to the rate
// error of the leaders' clocks. If the result of a debit is lost, the debit remains and nothing is admitted.
//
// # Allowances
//
// A busy node also admits requests from memory. This is escrow (O'Neil, "The Escrow Transactional Method", 1986),
// applied to all keys of a limit at once. The node becomes a holder of a small allowance. For each key, it may admit that
// much more than its replica shows, and it reports those admissions in batches. Let R be the sum of all allowances.
//
//   - A holder admits from memory only if used + R <= N in its replica, the key has no fence there, and its lease runs.
//   - A debit admits only if used + cost + held <= N. held is R, less the allowances of the holders that have
//     acknowledged the key's fence. A key near its limit is fenced, so it can still use all of N.
//   - A report counts its admissions at its own timestamp, and acknowledges the fences that the holder's replica had.
//   - A holder stays in R until one period after its lease, because it may have died with unreported admissions.
//
// Give each admission a log position: a debit has its own, and an admission from memory that of the replica that it
// read. Of one holder's admissions of a key up to a position x, at most its allowance is missing from the log up to x,
// and none if it has acknowledged a fence that exists at x. Now take the admission with the highest position x in any
// interval of one period. Every other admission of that interval is either in the log up to x, with a timestamp that is
// not earlier than the admission, and so in used. Or it is missing, and so in R or held. The test at x therefore covered
// all of them. The argument does not depend on how far a replica lags, or on any delay.
//
// # Plans that requests select
//
// The requests of one key may have different N, none of them below the limit's own. The bound is then: in any interval of one
// period, the admissions under plans with at most N number at most N. The allowance is that of the limit's own rates,
// so R and held do not depend on the plan, and all plans count in the same used. Take the admission with the highest
// position among those under plans with at most N. As above, its test covered all the others, and it was made against at most N.
// N includes the key's assignment, override and grants. A reload that adds a stricter plan lowers N; see holder.reserved.
//
// The argument does not need a fence to exist. A report does not know the plans, so it creates none. The debit of a
// key near its limit creates one, and waits for the acknowledgements.
//
// # Waiting
//
// A debit that does not fit yet may book the earliest time t at which it does: the entries that expire after t, its cost
// and held must not exceed N. It counts from that log position until one period after t + grace, and is admitted between
// t and t + grace or not at all. Every later debit sees the booking, so bookings are served in the order of the log. The
// argument above still holds if a booking has the position of its op: the admissions that share an interval with it
// expire after t, or are in held. The client knows only that the op's timestamp lies between its request and the reply.
// It therefore measures t from the reply, and t + grace from the request.
//
// A booking covers only the limits that the request has to wait for. A second op debits the others at t, and the request is
// admitted only if its reply arrives before t + grace. The timestamp of that op is then a valid time of admission for all.
//
// The time at which a concurrency slot becomes free is unknown, so those requests queue instead. Each holds a ticket, which it
// renews like a slot, and repeats its debit when the local replica shows that it is next.
//
// # Callers that leave
//
// If a caller leaves while its debit is in flight, the request fails, and the client waits for the result in the background. It
// then returns the slots or tickets, and the cost of a reservation or of a request that may wait. That is safe because the
// debit has admitted nothing. The wait and the number of such returns are bounded; what is not returned expires.
//
// # Refusals
//
// Counts only grow until they expire, so a replica that lags refuses only what the leader would refuse. The exceptions are
// slots, unsettled costs and refunds, which are given back. [Client.Confirm] checks such a refusal with the leader.
//
// An admission from memory counts from the commit of its report, and so leaves the window slightly late. Backdating it would
// break the argument above. Instead, [Allowances.Hold] delays a request that is slightly early. It does so for limits without
// an allowance too, because a replica's estimate of cluster time can lag behind the one from which Retry-After was computed.
//
// # Structure
//
// [Replica] is one node's copy of the state, and is what the raft group drives. [Client] encodes ops, decodes their
// results and renews concurrency slots. Both read the local monotonic clock, but only for [Client.Peek] and renewals;
// the replicated state never depends on it. [Allowances] is a holder's side of the rules above.
package ratelimit

import (
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"
)

// Bounds of the fields of an op. The state machine enforces them itself because it does not trust the proposing node.
const (
	MaxChecks       = 8       // limits in one decision
	MaxRates        = 8       // rates in one limit
	MaxName         = 64      // bytes in the name of a limit
	MaxCount        = 1 << 40 // N of a window or calendar rate
	MaxConcurrency  = 10_000  // N of a concurrency rate
	MaxKeys         = 100_000_000
	MaxSettings     = 5_000_000 // keys with a Setting in one limit
	MaxChanges      = 1000      // settings in one op
	MaxLabel        = 128       // bytes
	MaxPlans        = 32        // in one limit
	MaxQueue        = 1024      // requests that wait for the concurrency slots of one key
	MaxReservations = 100_000   // open reservations in one limit

	MaxWait = 10 * time.Minute
	MaxTTL  = time.Hour // of a reservation

	MinPeriod = time.Millisecond
	MaxPeriod = 366 * 24 * time.Hour
)

// Key identifies a client within a limit. It is a salted hash, which the caller derives.
type Key [16]byte

// Salt is the cluster-wide random value from which keys are derived.
type Salt [32]byte

// Kind is the way in which a Rate counts. The values are stored in the raft log and in snapshots.
type Kind uint8

// The kinds of rates.
const (
	Window      Kind = 1 // at most N in any interval of length Period
	Day         Kind = 2 // at most N per calendar day
	Month       Kind = 3 // at most N per calendar month, or per month of the key's Anchor
	Concurrency Kind = 4 // at most N requests in flight, whatever their cost
)

// Rate is one bound of a limit. Period is set for Window only.
type Rate struct {
	Kind   Kind
	N      int64
	Period time.Duration
}

func (r Rate) samePeriod(other Rate) bool { return r.Kind == other.Kind && r.Period == other.Period }

// ValidateRates returns an error if rates cannot be the rates of one limit.
func ValidateRates(rates []Rate) error {
	if len(rates) == 0 || len(rates) > MaxRates {
		return fmt.Errorf("a limit needs 1 to %d rates, got %d", MaxRates, len(rates))
	}

	for i, r := range rates {
		switch {
		case r.Kind < Window || r.Kind > Concurrency:
			return fmt.Errorf("unknown kind of rate %d", r.Kind)
		case r.Kind == Concurrency && (r.N < 1 || r.N > MaxConcurrency):
			return fmt.Errorf("concurrency must be between 1 and %d, got %d", MaxConcurrency, r.N)
		case r.N < 1 || r.N > MaxCount:
			return fmt.Errorf("the count of a rate must be between 1 and %d, got %d", int64(MaxCount), r.N)
		case r.Kind == Window && (r.Period < MinPeriod || r.Period > MaxPeriod):
			return fmt.Errorf("the period of a rate must be between %v and %v, got %v", MinPeriod, MaxPeriod, r.Period)
		case r.Kind != Window && r.Period != 0:
			return errors.New("only a sliding window has a period")
		}

		if slices.ContainsFunc(rates[:i], r.samePeriod) {
			return errors.New("two rates have the same period")
		}
	}
	return nil
}

// WithOverride returns the rates of a key that has an override. Each rate of the override replaces the configured rate
// of the same kind and period, or is appended if there is none. The result can have more than MaxRates rates; the state
// machine ignores the excess.
//
// Appending lets an operator slow down one client. Rejecting such a rate would not help, because a later definition can drop a
// period anyway.
func WithOverride(configured, override []Rate) []Rate {
	rates := slices.Clone(configured)
	for _, o := range override {
		if i := slices.IndexFunc(rates, o.samePeriod); i >= 0 {
			rates[i] = o
		} else {
			rates = append(rates, o)
		}
	}
	return rates
}

// Check is one limit's part of a decision.
type Check struct {
	Limit   string
	Key     Key
	Rates   []Rate // the configured rates; see WithOverride for a Key that has an override
	Plans   Plans
	Cost    int64
	Wait    time.Duration // how long the request may be delayed until it fits in this limit
	MaxKeys int           // number of keys without a Setting, above which a new key evicts another
	Now     time.Time     // the calendar clock in the limit's time zone; always required, because an override may be a quota
	Shadow  bool          // if the limit is exceeded, it is not debited and does not refuse the request

	Block            time.Duration // if positive, a request that exceeds a window blocks the key for this long; see Rate.StartsBlocks
	OnlyManualBlocks bool          // blocks that requests have started do not apply, and Block must be 0
	Refundable       bool          // requests of this limit may return a part of their cost with Client.Finish

	// Replaced, if not nil, becomes true when a reload replaces Rates. From then on, the ops of this check do not change the
	// period of a stored window.
	Replaced *atomic.Bool
}

// calendar returns the calendar periods of c.Now. It saves that work if the key cannot have a quota in the table t.
func (c *Check) calendar(t *table) calendar {
	isQuota := func(r Rate) bool { return r.Kind.IsQuota() }
	if slices.ContainsFunc(c.Rates, isQuota) || (t != nil && t.settings.overrides > 0) {
		return calendarAt(c.Now)
	}
	return calendar{}
}

// Decision is the outcome of a list of checks.
type Decision struct {
	Allowed     bool          // no limit is over, other than shadow limits
	Limits      []Status      // one for each check, in order
	Receipt     *Receipt      // set if Client.Debit allowed the request
	Reservation ReservationID // set likewise, if Terms.TTL is
	Waited      time.Duration // the request was admitted no earlier than this after the call; 0 if it did not wait

	confirmation Confirmation // what Client.Debit has left of Terms.Confirmation
}

// Status is the state of one key in one limit.
type Status struct {
	Over        bool          // the cost does not fit in at least one rate
	CostTooHigh bool          // the cost exceeds the N of a rate and can never fit; implies Over
	Overridden  bool          // Rates come from a plan or include an override
	RetryAfter  time.Duration // if Over: time until the cost fits in all rates, or a hint if that is unknown; 0 if CostTooHigh
	Rates       []RateStatus

	BlockedFor  time.Duration // the rest of the key's block, or Indefinitely; if positive, it implies Over
	ManualBlock bool          // set only by Client.Peek

	warrantsBlock bool // see account.warrantsBlock
	startedBlock  bool // in the result of a debit op

	undecided bool          // unless Over: the cost fits only if holders acknowledge a fence
	full      bool          // no concurrency slot is free
	reserved  bool          // if Over: the cost would fit in the windows and quotas without the open reservations
	deferred  bool          // the limit is debited only when the booking in the others is due
	delay     time.Duration // time until the cost fits in the windows and quotas
}

// mayFitWithin reports whether a request that is over the limit can expect to fit within the given time.
func (st *Status) mayFitWithin(wait time.Duration) bool {
	return wait > 0 && !st.CostTooHigh && st.BlockedFor == 0 && st.delay <= wait
}

// RateStatus is the state of one key in one rate.
type RateStatus struct {
	Rate
	Used      int64 // set only by Client.Peek; can exceed N
	Granted   int64 // likewise; the part of N that is from grants
	Remaining int64 // after the debit, if there was one
	HeldBack  int64 // neither used nor remaining, because nodes were lost with their allowances; 0 after a debit
	// Reset is the time until the oldest entry of a window expires, or until a calendar period ends. It is 0 for an
	// empty window and for concurrency.
	Reset time.Duration
}

// Stats describes the table of one limit.
type Stats struct {
	Keys      int // those without a Setting, including expired keys that have not been swept yet
	Overrides int
	Plans     map[string]int // number of keys that are assigned to each plan
	Evictions uint64         // keys that were removed before they expired, to make room
	Holders   int            // nodes whose allowance is reserved, including lost ones
}
