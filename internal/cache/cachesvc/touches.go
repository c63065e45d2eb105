package cachesvc

import (
	"context"
	"fmt"

	"github.com/cohortd/cohort/cachefsm/cache"
	"github.com/cohortd/cohort/cachefsm/op"
	"github.com/cohortd/cohort/internal/jobs/touch"
)

// touchedCache is the internal cache that counts the touches of each cluster-touch file, over all nodes.
var touchedCache = cache.Spec{
	Name:      "node/touched",
	Items:     10_000,
	MaxBytes:  cache.Unbounded,
	KeySize:   cache.MaxKeySize,
	BlockSize: 8,
}

// TouchCounts stores the cluster-wide touch count of each cluster-touch file. It implements touch.Counter and is safe
// for concurrent use.
type TouchCounts struct{ group Store }

// NewTouchCounts returns TouchCounts that are stored in group.
func NewTouchCounts(group Store) TouchCounts { return TouchCounts{group} }

// LocalCount returns the count of path from the local replica, which may lag.
func (t TouchCounts) LocalCount(path string) int64 {
	r, err := t.group.Read(context.Background(), cache.Get(touchedCache.Name, path), false)
	if err != nil || r.Code != op.OK {
		return 0
	}
	return r.Num
}

// CommittedCount returns the count of path with a linearizable read.
func (t TouchCounts) CommittedCount(ctx context.Context, path string) (int64, error) {
	r, err := t.group.Read(ctx, cache.Get(touchedCache.Name, path), true)
	if err != nil || r.Code != op.OK {
		return 0, err // the counter does not exist before the first touch
	}
	return r.Num, nil
}

// Add increments the count of path. Without a quorum it blocks until there is one or ctx is done.
func (t TouchCounts) Add(ctx context.Context, path string) error {
	r, err := applyWithDefine(ctx, t.group, touchedCache, cache.Math(touchedCache.Name, path, cache.Inc, 1, 0))
	if err == nil && r.Code != op.OK {
		err = fmt.Errorf("commit touch: %v", r.Code)
	}
	return err
}

var _ touch.Counter = TouchCounts{}
