package cachesvc

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/cohortd/cohort/cachefsm/cache"
	"github.com/cohortd/cohort/cachefsm/op"
)

// replaysCache is where the nodes remember together which tokens of Kerberos were shown to one of them: a cache of its own in
// the cache group, which no ini can name.
var replaysCache = cache.Spec{Name: authCachePrefix + "replays", Items: 500_000, KeySize: replayKeySize, BlockSize: 1}

const (
	replayKeySize      = 16              // bytes of the digest that are kept
	replayCheckTimeout = 2 * time.Second // an answer of the cluster comes, or the client is told to try again
)

// replays is a spnego.Replays of the whole cluster.
type ReplayCache struct {
	group   Store
	defined atomic.Bool // the cluster has agreed on the cache
}

// NewReplayCache returns a ReplayCache that is stored in group.
func NewReplayCache(group Store) *ReplayCache { return &ReplayCache{group: group} }

// First implements spnego.Replays: of all nodes that ask at once one is the first.
func (r *ReplayCache) First(ctx context.Context, key [32]byte, until time.Time) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, replayCheckTimeout)
	defer cancel()
	if !r.defined.Load() {
		if res, err := r.group.Do(ctx, cache.Define(replaysCache)); err != nil || res.Code != op.OK {
			return false, replayCheckError(res, err)
		}
		r.defined.Store(true)
	}
	ttl := max(time.Until(until), 0) + time.Second // 0 would be for ever
	res, err := r.group.Do(ctx, cache.Set(replaysCache.Name, string(key[:replayKeySize]), []byte{1}, ttl))
	switch {
	case err == nil && res.Code == op.OK:
		return true, nil
	case err == nil && res.Code == op.Exists:
		return false, nil
	case err == nil && res.Code == op.NoCache:
		r.defined.Store(false) // the next one finds it again
	}
	return false, replayCheckError(res, err)
}

func replayCheckError(r op.Result, err error) error {
	if err != nil {
		return fmt.Errorf("the other nodes cannot say whether it was there before: %w", err)
	}
	return fmt.Errorf("the other nodes cannot say whether it was there before: %v", r.Code)
}
