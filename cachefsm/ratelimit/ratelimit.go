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
// error of the leaders' clocks. A request is admitted only by the result of a committed debit. If the result is lost,
// the debit remains and nothing is admitted.
//
// # Prefetched tokens
//
// [Client.Prefetch] debits further requests in advance, which the node then admits from memory. It may do so for
// [TokenLifetime], counted from before it sent the op and therefore from before the op's timestamp. The tokens use up
// the rate at once, but expire as if they had been spent at the end of that time. A token thus stays counted for at
// least one period after the request that spent it, like any other debit, however late the result arrives.
//
// # Structure
//
// [Replica] is one node's copy of the state, and is what the raft group drives. [Client] encodes ops, decodes their
// results and renews concurrency slots. Both read the local monotonic clock, but only for [Client.Peek] and renewals;
// the replicated state never depends on it.
package ratelimit

import (
	"errors"
	"fmt"
	"slices"
	"time"
)

// Bounds of the fields of an op. The state machine enforces them itself because it does not trust the proposing node.
const (
	MaxChecks      = 8       // limits in one decision
	MaxRates       = 8       // rates in one limit
	MaxName        = 64      // bytes in the name of a limit
	MaxCount       = 1 << 40 // N of a window or calendar rate
	MaxConcurrency = 10_000  // N of a concurrency rate
	MaxKeys        = 100_000_000
	MaxOverrides   = 10_000 // overrides in one limit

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
	Month       Kind = 3 // at most N per calendar month
	Concurrency Kind = 4 // at most N requests in flight, whatever their cost
)

// Rate is one bound of a limit. Period is set for Window only.
type Rate struct {
	Kind   Kind
	N      int64
	Period time.Duration
}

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
		for _, earlier := range rates[:i] {
			if earlier.Kind == r.Kind && earlier.Period == r.Period {
				return errors.New("two rates have the same period")
			}
		}
	}
	return nil
}

// WithOverride returns the rates of a key that has an override. Each rate of the override replaces the configured rate
// of the same kind and period, or is appended if there is none. The result can have more than MaxRates rates; the state
// machine ignores the excess.
func WithOverride(configured, override []Rate) []Rate {
	rates := slices.Clone(configured)
	for _, o := range override {
		if i := slices.IndexFunc(rates, func(r Rate) bool { return r.Kind == o.Kind && r.Period == o.Period }); i >= 0 {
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
	Cost    int64
	MaxKeys int       // number of keys without an override, above which a new key evicts another
	Now     time.Time // the wall clock in the limit's time zone; always required, because an override may be a quota
	Shadow  bool      // if the limit is exceeded, it is not debited and does not refuse the request
}

// Decision is the outcome of a list of checks.
type Decision struct {
	Allowed bool     // no limit is over, other than shadow limits
	Limits  []Status // one for each check, in order
	Receipt *Receipt // set if Client.Debit allowed the request
}

// Status is the state of one key in one limit.
type Status struct {
	Over        bool          // the cost does not fit in at least one rate
	CostTooHigh bool          // the cost exceeds the N of a rate and can never fit; implies Over
	Overridden  bool          // Rates include an override
	RetryAfter  time.Duration // if Over: time until the cost fits in all rates; 0 if CostTooHigh
	Rates       []RateStatus
}

// RateStatus is the state of one key in one rate.
type RateStatus struct {
	Rate
	Remaining int64 // after the debit, if there was one
	// Reset is the time until the oldest entry of a window expires, or until a calendar period ends. It is 0 for an
	// empty window and for concurrency.
	Reset time.Duration
}

// Stats describes the table of one limit.
type Stats struct {
	Keys      int // those without an override, including expired keys that have not been swept yet
	Overrides int
	Evictions uint64 // keys that were removed before they expired, to make room
}
