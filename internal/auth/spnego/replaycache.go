package spnego

import (
	"context"
	"errors"
	"sync"
	"time"
)

// ReplayCache records Kerberos authenticators so that each is accepted only once. Implementations must be safe for
// concurrent use.
type ReplayCache interface {
	// AddIfAbsent records key and reports whether it is new. Of several concurrent calls with the same key, exactly one
	// returns true. key is the SHA-256 of an authenticator, and until is its expiry time, which is always the same for
	// a given key. After an error, the caller must not assume that the key is new.
	AddIfAbsent(ctx context.Context, key [32]byte, until time.Time) (bool, error)
}

// errReplayCacheFull reports that the replay cache has reached its capacity.
var errReplayCacheFull = errors.New("the Kerberos replay cache is full")

const (
	numShards        = 64
	maxReplayEntries = 1 << 21 // across all shards; about 60 MB
	bucketSeconds    = 30      // entries are grouped by expiry time into buckets of this width

	maxClusterReplayEntries = 500_000 // capacity of the cluster-wide replay cache; must match package cachesvc
	principalQuotaDivisor   = 12      // one principal may fill at most 1/12 of a cache
)

// LocalReplayCache is an in-memory ReplayCache for one process. It holds up to about two million authenticators.
type LocalReplayCache struct {
	shards      [numShards]replayShard
	maxPerShard int // capacity of each shard
	usage       principalUsage
}

// replayKey is an authenticator's SHA-256, truncated to 128 bits. Producing a collision would require breaking the
// ticket encryption.
type replayKey [16]byte

// replayShard is one partition of a LocalReplayCache. It groups entries by expiry bucket, so that a whole bucket can be
// dropped at once.
type replayShard struct {
	mu         sync.Mutex
	lastExpiry int64 // the bucket in which expire last ran
	buckets    map[int64]map[replayKey]struct{}
	size       int
}

// NewLocalReplayCache returns an empty LocalReplayCache.
func NewLocalReplayCache() *LocalReplayCache { return newLocalReplayCache(maxReplayEntries) }

func newLocalReplayCache(limit int) *LocalReplayCache {
	cache := &LocalReplayCache{maxPerShard: limit / numShards}
	for i := range cache.shards {
		cache.shards[i].buckets = map[int64]map[replayKey]struct{}{}
	}
	return cache
}

// AddIfAbsent implements ReplayCache. A full cache rejects new keys with an error, because evicting an unexpired entry
// would allow a replay.
func (c *LocalReplayCache) AddIfAbsent(_ context.Context, key [32]byte, until time.Time) (bool, error) {
	s := &c.shards[key[len(key)-1]%numShards]
	s.mu.Lock()
	defer s.mu.Unlock()
	s.expire(time.Now().Unix() / bucketSeconds)
	bucket := until.Unix()/bucketSeconds + 1 // one extra bucket, because the caller read the clock slightly earlier
	entries := s.buckets[bucket]
	it := replayKey(key[:16])
	if _, exists := entries[it]; exists {
		return false, nil
	}

	if s.size >= c.maxPerShard {
		return false, errReplayCacheFull
	}
	if entries == nil {
		entries = map[replayKey]struct{}{}
		s.buckets[bucket] = entries
	}

	entries[it] = struct{}{}
	s.size++
	return true, nil
}

// expire drops the buckets before now, which is a bucket number.
func (s *replayShard) expire(now int64) {
	if now == s.lastExpiry {
		return
	}
	s.lastExpiry = now
	for bucket, entries := range s.buckets {
		if bucket < now {
			s.size -= len(entries)
			delete(s.buckets, bucket)
		}
	}
}

// principalUsage counts replay cache entries per principal, to enforce a quota: one account can create hundreds of
// authenticators per second and must not fill the cache. It never has more entries than the cache itself.
type principalUsage struct {
	mu      sync.Mutex
	buckets map[int64]map[string]int // counts by expiry bucket and principal
}

// count returns the number of unexpired replay cache entries of a principal.
func (u *principalUsage) count(principal string) (n int) {
	u.mu.Lock()
	defer u.mu.Unlock()
	now := time.Now().Unix() / bucketSeconds
	for bucket, entries := range u.buckets {
		if bucket < now {
			delete(u.buckets, bucket)
			continue
		}
		n += entries[principal]
	}
	return n
}

func (u *principalUsage) add(principal string, until time.Time) {
	u.mu.Lock()
	defer u.mu.Unlock()
	bucket := until.Unix()/bucketSeconds + 1 // same bucket as in LocalReplayCache
	if u.buckets == nil {
		u.buckets = map[int64]map[string]int{}
	}
	if u.buckets[bucket] == nil {
		u.buckets[bucket] = map[string]int{}
	}
	u.buckets[bucket][principal]++
}
