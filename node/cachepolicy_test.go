package node

import (
	"net/http"
	"strings"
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

func TestLocalReadOnRestartedNodeWithoutQuorumSaysThatItHasNotCaughtUp(t *testing.T) {
	runSim(t, func(w *simCluster) {
		all := w.startReady(3, withDisk, withPolicyCaches)
		n1 := all[0]
		n1.cacheOp("inc", "c", "k")
		inParallel(all, (*simMachine).kill)
		n1.start()
		time.Sleep(10 * time.Second)

		caches := n1.running().caches
		local := func(verb, name string) (api.CacheResponse, error) {
			return caches.Do(w.t.Context(), api.CacheRequest{Verb: verb, Cache: name, Key: "k", Local: true})
		}

		start := w.now()
		_, getErr := local("get", "c")
		_, existsErr := local("exists", "c")
		_, ruleErr := caches.Get(w.t.Context(), "c", "k", false)
		_, memcachedErr := caches.MemcachedStore("c").Read(w.t.Context(), cache.Get("c", "k"), false)
		for reader, err := range map[string]error{"get": getErr, "exists": existsErr, "rule": ruleErr, "memcached": memcachedErr} {
			if err == nil || !strings.Contains(err.Error(), "has not caught up") || !strings.Contains(err.Error(), "no quorum") {
				w.t.Errorf("%s: got %v, want an error that says that the node has not caught up, and why", reader, err)
			}
		}
		if w.now() != start {
			w.t.Errorf("the local reads waited %v for a quorum", w.now()-start)
		}

		if _, err := local("get", "local"); err != nil {
			w.t.Errorf("node-local cache: %v", err)
		}
		if _, err := local("get", "other"); err == nil || !strings.Contains(err.Error(), "is not configured") {
			w.t.Errorf("unknown cache: got %v, want an error that says that it is not configured", err)
		}

		all[1].start()
		w.eventually(20*time.Second, "n1 has caught up", func() bool {
			r, err := local("get", "c")
			return err == nil && r.Found
		})
	})
}
