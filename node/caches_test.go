package node

import (
	"testing"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/cachefsm/cache"
	"github.com/cohortd/cohort/cachefsm/op"
)

// A cache that was removed from the configuration keeps its items until it is cleared.
func TestClearWorksOnUnconfiguredCache(t *testing.T) {
	runSim(t, func(w *simCluster) {
		w.expect = 1
		n := w.startReady(1)[0].running()
		for _, o := range [][]byte{cache.Define(cache.Spec{Name: "old", Items: 10}), cache.Set("old", "k", []byte("v"), 0)} {
			if r, err := n.cache.Do(w.t.Context(), o); err != nil || r.Code != op.OK {
				w.t.Fatal(r, err)
			}
		}

		if _, err := n.caches.Do(w.t.Context(), api.CacheRequest{Verb: "clear", Cache: "old"}); err != nil {
			w.t.Error(err)
		}
		if r, err := n.cache.Read(w.t.Context(), cache.Get("old", "k"), true); err != nil || r.Code != op.NotFound {
			w.t.Errorf("item exists after clear: %+v, %v", r, err)
		}
		if _, err := n.caches.Do(w.t.Context(), api.CacheRequest{Verb: "clear", Cache: "none"}); kindOf(err) != api.NotFound {
			w.t.Errorf("clearing an unknown cache = %v, want NotFound", err)
		}
	})
}
