package node

import (
	"context"
	"encoding/binary"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/cachefsm"
	"github.com/cohortd/cohort/cachefsm/cache"
	"github.com/cohortd/cohort/cachefsm/op"
	"github.com/cohortd/cohort/internal/clock"
	"github.com/cohortd/cohort/internal/gateway/uwsgi"
)

// busy is a store in which somebody counts whenever it was read.
type busy struct{ store }

func (b busy) Read(ctx context.Context, o []byte, fresh bool) (op.Result, error) {
	r, err := b.store.Read(ctx, o, fresh)
	if err == nil {
		_, err = b.Do(ctx, cache.Math("c", "k", cache.Inc, 1, 0))
	}
	return r, err
}

// While one node takes over a cache of uWSGI the others count in it already.
func TestNumbersTakenOverWhileOthersCount(t *testing.T) {
	bubble(t, func(w *world) {
		w.expect = 1
		n := w.ready(1)[0].running()
		item := uwsgi.Item{Key: "k", Number: true, Value: binary.LittleEndian.AppendUint64(nil, 7)}
		for range 2 { // the second time it is there
			if err := fillItem(w.t.Context(), busy{n.cache}, "c", item, time.Now()); err != nil {
				w.t.Fatal(err)
			}
		}
		if r, err := n.cache.Read(w.t.Context(), cache.Get("c", "k"), true); err != nil || r.Num != 9 {
			w.t.Errorf("the number is %+v, %v, want 7 and the two that were counted", r, err)
		}
	})
}

// A cache that has left the ini keeps its items on all nodes, until somebody clears it.
func TestClearACacheOfEarlier(t *testing.T) {
	bubble(t, func(w *world) {
		w.expect = 1
		n := w.ready(1)[0].running()
		for _, o := range [][]byte{cache.Define(cache.Spec{Name: "old", Items: 10}), cache.Set("old", "k", []byte("v"), 0)} {
			if r, err := n.cache.Do(w.t.Context(), o); err != nil || r.Code != op.OK {
				w.t.Fatal(r, err)
			}
		}
		if _, err := n.caches.Do(w.t.Context(), api.CacheRequest{Verb: "clear", Cache: "old"}); err != nil {
			w.t.Error(err)
		}
		if r, err := n.cache.Read(w.t.Context(), cache.Get("old", "k"), true); err != nil || r.Code != op.NotFound {
			w.t.Errorf("the item is still there: %+v, %v", r, err)
		}
		if _, err := n.caches.Do(w.t.Context(), api.CacheRequest{Verb: "clear", Cache: "none"}); kindOf(err) != api.NotFound {
			w.t.Errorf("a cache that never was is cleared: %v", err)
		}
	})
}

// Whose ini has other sizes hears of it: the last one to start has the last word.
func TestCachesOfOtherSizes(t *testing.T) {
	spec := cache.Spec{Name: "c", Items: 10, BlockSize: 100, KeySize: 50}
	group := cachefsm.NewLocal(cache.New(), clock.System{})
	var log strings.Builder
	c := newCaches([]cache.Spec{spec}, clock.System{}, slog.New(slog.NewTextHandler(&log, nil)))
	c.group = group
	for _, items := range []int{10, 99, 99} {
		spec.Items = items
		if r, err := group.Do(t.Context(), cache.Define(spec)); err != nil || r.Code != op.OK {
			t.Fatal(r, err)
		}
		c.compare(t.Context())
	}
	if n := strings.Count(log.String(), "items=99"); n != 1 {
		t.Errorf("the log says it %d times:\n%s", n, &log)
	}
}
