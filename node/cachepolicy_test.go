package node

import (
	"net/http"
	"testing"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/cachefsm/cache"
	"github.com/cohortd/cohort/router"
)

func withPolicyCaches(b *simMachine) {
	policy := cache.Policy{MathInitial: 100, PurgeLRU: true}
	b.cfg.Caches = []cache.Spec{{Name: "c", Items: 2, Policy: policy}, {Name: "local", Items: 2, Policy: policy, NodeLocal: true}}
}

func (m *simMachine) cacheOp(verb, name, key string) api.CacheResponse {
	m.w.t.Helper()
	r, err := m.running().caches.Do(m.w.t.Context(), api.CacheRequest{Verb: verb, Cache: name, Key: key})
	if err != nil {
		m.w.t.Fatalf("%s %s on %s: %v", verb, key, m.name, err)
	}
	return r
}

func TestReadProtectsItemFromEviction(t *testing.T) {
	runSim(t, func(w *simCluster) {
		all := w.startReady(3, withPolicyCaches)
		for _, tt := range []struct {
			cache  string
			reader *simMachine
			wait   time.Duration
		}{{"local", all[0], 0}, {"c", all[0], 0}, {"c", all[1], time.Second}} {
			writer := all[0]
			writer.cacheOp("clear", tt.cache, "")
			writer.cacheOp("inc", tt.cache, "a")
			writer.cacheOp("inc", tt.cache, "b")
			tt.reader.cacheOp("get", tt.cache, "a")
			tt.reader.cacheOp("exists", tt.cache, "b")
			time.Sleep(tt.wait)
			writer.cacheOp("inc", tt.cache, "c")

			if a, b := writer.cacheOp("exists", tt.cache, "a"), writer.cacheOp("exists", tt.cache, "b"); !a.Found || b.Found {
				w.t.Errorf("cache %s, read on %s: a exists: %v, b exists: %v; want only a", tt.cache, tt.reader.name, a.Found, b.Found)
			}
		}
	})
}

// The leader confirms the definition of a cache before the replica of the node that sent it has applied it.
func TestLocalReadOfNewCacheSucceedsAsSoonAsNodeIsReady(t *testing.T) {
	runSim(t, func(w *simCluster) {
		w.startReady(3)
		for i := 4; i < 10; i++ { // the order of events varies
			b := w.add(i, asGateway)
			b.cfg.Caches = []cache.Spec{{Name: b.name, Items: 10}}
			b.cfg.Rules = []router.Rule{
				{Chain: "route", Kind: router.KindRun, Action: "cache:key=k,read=local"},
				{Chain: "route", Kind: router.KindRun, Action: "return:200"},
			}
			b.disk.setLatency(200 * time.Millisecond)

			b.start()
			w.wantReadyz(10*time.Second, b, http.StatusOK, "")
			b.wantStatuses("/", "200")
		}
	})
}
