package cachesvc

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/cohortd/cohort/cachefsm/cache"
	"github.com/cohortd/cohort/cachefsm/op"
)

// replaysCache is the internal cache of the Kerberos tokens that any node has accepted.
var replaysCache = cache.Spec{Name: authCachePrefix + "replays", Items: 500_000, KeySize: replayKeySize, BlockSize: 1}

const (
	replayKeySize      = 16              // bytes of the token digest that are stored
	replayCheckTimeout = 2 * time.Second // after this, the client gets a temporary error
)

// ReplayCache detects replayed Kerberos tokens across the cluster. It implements spnego.ReplayCache and is safe for
// concurrent use.
type ReplayCache struct {
	group   Store
	defined atomic.Bool // replaysCache has been created
}

// NewReplayCache returns a ReplayCache that is stored in group.
func NewReplayCache(group Store) *ReplayCache { return &ReplayCache{group: group} }

// AddIfAbsent records the token digest key until the given time, and reports whether no node had recorded it before. Of
// concurrent calls on any nodes, exactly one gets true. It returns an error if there is no quorum within
// replayCheckTimeout.
func (r *ReplayCache) AddIfAbsent(ctx context.Context, key [32]byte, until time.Time) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, replayCheckTimeout)
	defer cancel()
	if !r.defined.Load() {
		if res, err := r.group.Do(ctx, cache.Define(replaysCache)); err != nil || res.Code != op.OK {
			return false, replayCheckError(res, err)
		}
		r.defined.Store(true)
	}
	ttl := max(time.Until(until), 0) + time.Second // a TTL of 0 would never expire
	res, err := r.group.Do(ctx, cache.Set(replaysCache.Name, string(key[:replayKeySize]), []byte{1}, ttl))
	switch {
	case err == nil && res.Code == op.OK:
		return true, nil
	case err == nil && res.Code == op.Exists:
		return false, nil
	case err == nil && res.Code == op.NoCache:
		r.defined.Store(false) // the next call creates the cache again
	}
	return false, replayCheckError(res, err)
}

func replayCheckError(r op.Result, err error) error {
	if err != nil {
		return fmt.Errorf("check the cluster's Kerberos replay cache: %w", err)
	}
	return fmt.Errorf("check the cluster's Kerberos replay cache: %v", r.Code)
}
