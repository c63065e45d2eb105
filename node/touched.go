package node

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"

	"github.com/cohortd/cohort/cachefsm/cache"
	"github.com/cohortd/cohort/cachefsm/op"
	"github.com/cohortd/cohort/daemons"
	"github.com/cohortd/cohort/internal/touch"
)

// touchedCache has how often each file of cluster-touch was touched, on all nodes together. No ini can name it.
var touchedCache = cache.Spec{Name: "node/touched", Items: 10_000, KeySize: cache.MaxKeySize, BlockSize: 8}

// touched is a touch.Counts.
type touched struct{ group store }

// Seen implements touch.Counts.
func (t touched) Seen(path string) int64 {
	r, err := t.group.Read(context.Background(), cache.Get(touchedCache.Name, path), false)
	if err != nil || r.Code != op.OK {
		return 0
	}
	return r.Num
}

// Agreed implements touch.Counts.
func (t touched) Agreed(ctx context.Context, path string) (int64, error) {
	r, err := t.group.Read(ctx, cache.Get(touchedCache.Name, path), true)
	if err != nil || r.Code != op.OK {
		return 0, err // there is no number before the first touch
	}
	return r.Num, nil
}

// add counts one more. Without a quorum it waits for one.
func (t touched) add(ctx context.Context, path string) error {
	r, err := doIn(ctx, t.group, touchedCache, cache.Math(touchedCache.Name, path, cache.Inc, 1, 0))
	if err == nil && r.Code != op.OK {
		err = fmt.Errorf("the nodes answered: %v", r.Code)
	}
	return err
}

// doIn has an op applied to a cache that no ini can name, which the first one makes.
func doIn(ctx context.Context, group store, spec cache.Spec, o []byte) (op.Result, error) {
	r, err := group.Do(ctx, o)
	if err != nil || r.Code != op.NoCache { // which changes nothing
		return r, err
	}
	if _, err = group.Do(ctx, cache.Define(spec)); err != nil {
		return r, err
	}
	return group.Do(ctx, o)
}

// sharedFiles are those of cluster-touch.
func (n *Node) sharedFiles() map[string]bool {
	all := map[string]bool{}
	for _, f := range n.cfg.Touch.Shared {
		all[f.Path] = true
	}
	return all
}

// wishTold tells all nodes that a file was touched here. If the node ends before it knows whether they heard, its next program
// tells them again.
func (n *Node) wishTold(path string) wish {
	return func(ctx context.Context, _ []string) error {
		err := touched{n.cache}.add(ctx, path)
		if err != nil && ctx.Err() != nil {
			return errors.Join(daemons.ErrNotBegun, err)
		}
		return err
	}
}

// answerTouches runs the commands of cluster-touch.
func (n *Node) answerTouches(ctx context.Context, ready func()) error {
	notes := ""
	if !n.deps.Memory {
		notes = filepath.Join(n.cfg.Data, "touched.json")
	}
	return touch.NewShared(n.cfg.Touch, n.jobs.Run, touched{n.cache}, notes, n.log.With("part", "touch")).Run(ctx, ready)
}

var _ touch.Counts = touched{}
