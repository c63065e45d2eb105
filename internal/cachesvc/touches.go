package cachesvc

import (
	"context"
	"fmt"

	"github.com/cohortd/cohort/cachefsm/cache"
	"github.com/cohortd/cohort/cachefsm/op"
	"github.com/cohortd/cohort/internal/touch"
)

// touchedCache has how often each file of cluster-touch was touched, on all nodes together. No ini can name it.
var touchedCache = cache.Spec{Name: "node/touched", Items: 10_000, KeySize: cache.MaxKeySize, BlockSize: 8}

// touched is a touch.Counts.
type TouchCounts struct{ group Store }

// NewTouchCounts returns TouchCounts that are stored in group.
func NewTouchCounts(group Store) TouchCounts { return TouchCounts{group} }

// Seen implements touch.Counts.
func (t TouchCounts) Seen(path string) int64 {
	r, err := t.group.Read(context.Background(), cache.Get(touchedCache.Name, path), false)
	if err != nil || r.Code != op.OK {
		return 0
	}
	return r.Num
}

// Agreed implements touch.Counts.
func (t TouchCounts) Agreed(ctx context.Context, path string) (int64, error) {
	r, err := t.group.Read(ctx, cache.Get(touchedCache.Name, path), true)
	if err != nil || r.Code != op.OK {
		return 0, err // there is no number before the first touch
	}
	return r.Num, nil
}

// add counts one more. Without a quorum it waits for one.
func (t TouchCounts) Add(ctx context.Context, path string) error {
	r, err := applyWithDefine(ctx, t.group, touchedCache, cache.Math(touchedCache.Name, path, cache.Inc, 1, 0))
	if err == nil && r.Code != op.OK {
		err = fmt.Errorf("the nodes answered: %v", r.Code)
	}
	return err
}

var _ touch.Counts = TouchCounts{}
