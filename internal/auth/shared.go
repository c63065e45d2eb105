package auth

import (
	"encoding/binary"
	"math"
	"time"
)

// Shared is where the nodes of a cluster count failures together. Its methods serve many requests at once and
// wait for nobody.
type Shared interface {
	// Add counts one more under key, which is kept for ttl from the first one on. The other nodes learn of it
	// later; when they cannot, it is lost.
	Add(key Key, ttl time.Duration)
	// Sum is what all nodes have counted under key, as far as this one knows by now, and how much longer that is
	// kept.
	Sum(key Key) (n int64, left time.Duration)
	// Split is by how much limits are divided while the nodes cannot tell each other: the number of nodes that
	// are known of. It is 1 while they can.
	Split() int64
}

// Key names what the nodes count together. It begins with half a MAC, so nobody without the cluster's key can
// find out which client or user it is of.
type Key [24]byte

// What a Key is of, behind the MAC: a window by its number, or what is not of one.
const (
	banActiveSuffix int64 = math.MinInt64 // logins are turned away now
	banIssuedSuffix int64 = 1 << 62       // with the window's number: a ban for what was counted in it has begun
)

func counterKey(m macSum, suffix int64) (k Key) {
	copy(k[:16], m[:16])
	binary.BigEndian.PutUint64(k[16:], uint64(suffix))
	return k
}

// counterTTLMargin is how much longer than its window a count is kept: clocks differ, and news take their time.
const counterTTLMargin = 5 * time.Second

// clusterCount is what a node has been told of one address, user or pair.
type clusterCount struct {
	sum       int64         // failures on all nodes
	divisor   int64         // by how much its own limit is divided
	ban       time.Duration // how much longer a ban lasts that began on any node
	banIssued bool          // a ban for this window's failures has begun on some node
}

// coveredByBan says whether a ban accounts for the failures.
func (s clusterCount) coveredByBan() bool { return s.ban > 0 || s.banIssued }

func (t *loginThrottle) divisor() int64 {
	if t.shared == nil {
		return 1
	}
	return max(t.shared.Split(), 1)
}

// syncWithCluster counts failures on all nodes, and says what all know.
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

// publishBan has the other nodes turn the client away too, and not begin anew when it has served its time.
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
