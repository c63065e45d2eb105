package auth

import (
	"encoding/binary"
	"errors"
	"math"
	"time"
)

// ErrNoQuorum reports that shared state is unavailable because the node has lost contact with a majority of the voters.
var ErrNoQuorum = errors.New("no quorum")

// SharedCounters stores failed-login counters that all nodes of a cluster share. Its methods must be safe for
// concurrent use and must not block.
type SharedCounters interface {
	// Add increments the counter for key, which expires ttl after its first increment. The increment is replicated
	// asynchronously and is lost if replication fails.
	Add(key CounterKey, ttl time.Duration)
	// Sum returns the cluster-wide count for key, as currently known to this node, and the counter's remaining TTL.
	Sum(key CounterKey) (n int64, left time.Duration)
	// Divisor returns the number by which each node divides its limits: 1 while counters are being replicated, and the
	// number of known nodes otherwise.
	Divisor() int64
}

// CounterKey identifies a shared failed-login counter. Its first 16 bytes are a truncated HMAC, so the client address
// and user name cannot be recovered without the cluster key.
type CounterKey [24]byte

// The last 8 bytes of a CounterKey hold a window number or one of these special values.
const (
	banActiveSuffix int64 = math.MinInt64 // the counter exists while a ban is active
	banIssuedSuffix int64 = 1 << 62       // plus a window number: a ban was issued for that window's failures
)

func counterKey(m macSum, suffix int64) (k CounterKey) {
	copy(k[:16], m[:16])
	binary.BigEndian.PutUint64(k[16:], uint64(suffix))
	return k
}

// counterTTLMargin is how long a shared counter outlives its window, to allow for clock skew and replication delay.
const counterTTLMargin = 5 * time.Second

// clusterCount is the cluster-wide throttle state of one address, user or address-user pair, as known to this node.
type clusterCount struct {
	sum       int64         // failures on all nodes
	divisor   int64         // divides this node's local limit
	ban       time.Duration // remaining time of a ban issued by any node
	banIssued bool          // a node has already issued a ban for this window's failures
}

// coveredByBan reports whether a current or earlier ban already accounts for the failures.
func (c clusterCount) coveredByBan() bool { return c.ban > 0 || c.banIssued }

func (t *loginThrottle) divisor() int64 {
	if t.shared == nil {
		return 1
	}
	return max(t.shared.Divisor(), 1)
}

// syncWithCluster adds failures to the shared counter and returns the cluster-wide state for key.
func (t *loginThrottle) syncWithCluster(r *throttleRule, key macSum, w fixedWindow, failures, divisor int64) clusterCount {
	count := clusterCount{divisor: divisor}
	if t.shared == nil {
		return count
	}

	name := counterKey(key, w.number)
	for range failures {
		t.shared.Add(name, time.Until(w.end)+counterTTLMargin)
	}

	count.sum, _ = t.shared.Sum(name)
	if !r.bans {
		return count
	}

	_, count.ban = t.shared.Sum(counterKey(key, banActiveSuffix))
	if count.sum >= r.Failures {
		n, _ := t.shared.Sum(counterKey(key, banIssuedSuffix+w.number))
		count.banIssued = n > 0
	}
	return count
}

// publishBan records a ban in the shared counters, so that other nodes enforce it too and do not issue a second ban for
// the same failures after it expires.
func (t *loginThrottle) publishBan(key macSum, w fixedWindow, ban time.Duration, known clusterCount) {
	if t.shared == nil {
		return
	}
	if known.ban == 0 {
		t.shared.Add(counterKey(key, banActiveSuffix), ban)
	}
	if !known.banIssued {
		t.shared.Add(counterKey(key, banIssuedSuffix+w.number), time.Until(w.end)+counterTTLMargin)
	}
}
