package cachesvc

import (
	"context"
	"fmt"
	"time"

	"github.com/cohortd/cohort/cachefsm/cache"
	"github.com/cohortd/cohort/cachefsm/op"
	"github.com/cohortd/cohort/internal/auth"
)

// replaysCache is the internal cache of the Kerberos tokens that any node has accepted.
var replaysCache = cache.Spec{
	Name:      authCachePrefix + "replays",
	Items:     500_000,
	MaxBytes:  cache.Unbounded,
	KeySize:   replayKeySize,
	BlockSize: 1,
}

const (
	replayKeySize       = 16              // bytes of the token digest that are stored
	replayCheckTimeout  = 5 * time.Second // long enough for an election
	replayQuorumTimeout = 3 * time.Second // how long a node is without a quorum before checks stop waiting

	// replayMargin keeps an entry after its token expires, because the clock of another node may be behind, and a check
	// may commit some time after the token was verified.
	replayMargin = time.Minute
)

// ReplayGroup is the raft group that stores a ReplayCache.
type ReplayGroup interface {
	Store
	// WithoutQuorum returns how long this node has had neither a leader nor contact with a majority of the voters.
	WithoutQuorum() time.Duration
}

// ReplayCache detects replayed Kerberos tokens across nodes and restarts. It implements spnego.ReplayCache, and is safe
// for concurrent use once SetGroup has been called.
type ReplayCache struct {
	group ReplayGroup
}

// SetGroup sets the group that stores the tokens. Call it before AddIfAbsent.
func (r *ReplayCache) SetGroup(group ReplayGroup) { r.group = group }

// AddIfAbsent records the token digest key until the given time, and reports whether no node had recorded it before. Of
// concurrent calls on any nodes, exactly one gets true. The error wraps auth.ErrNoQuorum if the node has lost its quorum
// and the local replica does not have the key.
func (r *ReplayCache) AddIfAbsent(ctx context.Context, key [32]byte, until time.Time) (bool, error) {
	item := string(key[:replayKeySize])
	if r.lostQuorum() {
		return false, r.checkReplica(ctx, item)
	}

	write, cancel := context.WithTimeout(ctx, replayCheckTimeout)
	defer cancel()
	ttl := max(time.Until(until), 0) + replayMargin
	res, err := applyWithDefine(write, r.group, replaysCache, cache.Set(replaysCache.Name, item, []byte{1}, ttl))

	switch {
	case err == nil && res.Code == op.OK:
		return true, nil
	case err == nil && res.Code == op.Exists:
		return false, nil
	case err != nil && r.lostQuorum():
		return false, r.checkReplica(ctx, item)
	}
	return false, replayCheckError(res, err)
}

func (r *ReplayCache) lostQuorum() bool { return r.group.WithoutQuorum() >= replayQuorumTimeout }

// checkReplica returns nil if the local replica has the item, which proves a replay even without a quorum.
func (r *ReplayCache) checkReplica(ctx context.Context, item string) error {
	res, err := r.group.Read(context.WithoutCancel(ctx), cache.Get(replaysCache.Name, item), false)
	if err == nil && res.Code == op.OK {
		return nil
	}
	return replayCheckError(res, auth.ErrNoQuorum)
}

func replayCheckError(r op.Result, err error) error {
	if err != nil {
		return fmt.Errorf("check the cluster's Kerberos replay cache: %w", err)
	}
	return fmt.Errorf("check the cluster's Kerberos replay cache: %v", r.Code)
}
