package spnego

import (
	"context"
	"errors"
	"sync"
	"time"
)

// Replays remembers which authenticators were there, so that none counts twice. Its methods serve many requests
// at once.
type Replays interface {
	// First says whether nobody asked this of the key before; of several that ask at once, it is true for one.
	// The key is the SHA-256 of an authenticator, and until is when that ends to count: always the same for the
	// same key. An error means that it cannot tell, and then nobody is let in.
	First(ctx context.Context, key [32]byte, until time.Time) (bool, error)
}

// errReplayCacheFull says that there are too many authenticators to remember.
var errReplayCacheFull = errors.New("more tickets were shown within a few minutes than can be remembered")

const (
	numShards        = 64
	maxReplayEntries = 1 << 21 // in all shards; about 60 MB
	bucketSeconds    = 30      // seconds

	maxClusterReplayEntries = 500_000 // that all nodes remember together, as node has it
	principalQuotaDivisor   = 12      // one principal has a 12th of the room at most
)

// LocalReplayCache is the Replays of one process. It knows about two million authenticators at most.
type LocalReplayCache struct {
	shards      [numShards]replayShard
	maxPerShard int // marks in a shard
	usage       principalUsage
}

// replayKey is half of a key: whoever could make two of the same half would have broken the sealing of tickets.
type replayKey [16]byte

// replayShard holds its marks by the generation in which they end, so that old ones go all at once.
type replayShard struct {
	mu         sync.Mutex
	lastExpiry int64 // the generation in which that was done last
	buckets    map[int64]map[replayKey]struct{}
	size       int
}

// NewLocalReplayCache makes a Memory.
func NewLocalReplayCache() *LocalReplayCache { return newLocalReplayCache(maxReplayEntries) }

func newLocalReplayCache(limit int) *LocalReplayCache {
	m := &LocalReplayCache{maxPerShard: limit / numShards}
	for i := range m.shards {
		m.shards[i].buckets = map[int64]map[replayKey]struct{}{}
	}
	return m
}

// First implements Replays. What is full lets in nobody new: to forget what still counts would let in somebody
// twice.
func (m *LocalReplayCache) First(_ context.Context, key [32]byte, until time.Time) (bool, error) {
	s := &m.shards[key[len(key)-1]%numShards]
	s.mu.Lock()
	defer s.mu.Unlock()
	s.expire(time.Now().Unix() / bucketSeconds)
	bucket := until.Unix()/bucketSeconds + 1 // one more than need be: the caller's now is a little older than ours
	entries, it := s.buckets[bucket], replayKey(key[:16])
	if _, exists := entries[it]; exists {
		return false, nil
	}
	if s.size >= m.maxPerShard {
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

// expire forgets the generations that ended before now.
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

// principalUsage counts the marks of a Memory by whose they are: who has an account can make hundreds in a second, and must not take
// all the room. There are never more entries than marks.
type principalUsage struct {
	mu      sync.Mutex
	buckets map[int64]map[string]int // by the generation in which they end
}

// count is how many of a principal's marks still count.
func (o *principalUsage) count(principal string) (n int) {
	o.mu.Lock()
	defer o.mu.Unlock()
	now := time.Now().Unix() / bucketSeconds
	for bucket, entries := range o.buckets {
		if bucket < now {
			delete(o.buckets, bucket)
			continue
		}
		n += entries[principal]
	}
	return n
}

func (o *principalUsage) add(principal string, until time.Time) {
	o.mu.Lock()
	defer o.mu.Unlock()
	bucket := until.Unix()/bucketSeconds + 1 // as in Memory
	if o.buckets == nil {
		o.buckets = map[int64]map[string]int{}
	}
	if o.buckets[bucket] == nil {
		o.buckets[bucket] = map[string]int{}
	}
	o.buckets[bucket][principal]++
}
