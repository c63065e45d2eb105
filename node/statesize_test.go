package node

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/cachefsm/cache"
	"github.com/cohortd/cohort/cachefsm/op"
	"github.com/cohortd/cohort/internal/health/overload"
)

func withSmallMemory(b *simMachine) { b.memory = ProcessMemory{Limit: 4 << 20, Heap: new(fakeHeap)} }

func withPageCache(local bool) machineOption {
	return func(b *simMachine) {
		spec := cache.Spec{Name: "pages", Items: 100, NodeLocal: local}
		b.cfg.Caches = append(b.cfg.Caches, spec.Clamped())
	}
}

// storePages writes the first n items of withPageCache, with 60 kB each and a lifetime of 30 s.
func (m *simMachine) storePages(n int) {
	for i := range n {
		req := api.CacheRequest{Verb: "update", Cache: "pages", Key: fmt.Sprint(i), Value: make([]byte, 60_000), Expires: 30 * time.Second}
		if _, err := m.running().caches.Do(m.w.t.Context(), req); err != nil {
			m.w.t.Fatal(err)
		}
	}
}

// wantStateProblemUntilExpiry fills the cache of writer, first to less and then to more than half of the memory of small.
func wantStateProblemUntilExpiry(w *simCluster, writer, small *simMachine) {
	healthy := func() bool { return len(writer.clusterHealth().Problems) == 0 }
	writer.storePages(20)
	time.Sleep(10 * time.Second)
	if !healthy() {
		w.t.Fatalf("problems with a state that fits: %+v", writer.clusterHealth().Problems)
	}

	writer.storePages(40)
	w.eventually(10*time.Second, "a problem is reported", func() bool { return !healthy() })
	p := writer.clusterHealth().Problems[0]
	namesCache := strings.Contains(p.Cause, "cache pages (2 MiB)") && strings.Contains(p.Remedy, "maxbytes=")
	if p.Kind != string(overload.StateTooLarge) || p.Node != small.cfg.Node || !namesCache {
		w.t.Errorf("problem = %+v, want one that names %s, the cache and its setting", p, small.cfg.Node)
	}

	w.eventually(time.Minute, "the problem ends", healthy)
}

func TestVoterReportsLargeCacheThatOnlyGatewayDefines(t *testing.T) {
	runSim(t, func(w *simCluster) {
		w.expect = 1
		voter := w.startReady(1, withSmallMemory)[0]
		gateway := w.startGateways(1, withPageCache(false))[0]
		w.eventually(20*time.Second, "the gateway is up", gateway.running().up.Load)
		wantStateProblemUntilExpiry(w, gateway, voter)
	})
}

func TestNodeReportsLargeLocalCache(t *testing.T) {
	runSim(t, func(w *simCluster) {
		w.expect = 1
		b := w.startReady(1, withSmallMemory, withPageCache(true))[0]
		w.eventually(10*time.Second, "the node is up", b.running().up.Load)
		wantStateProblemUntilExpiry(w, b, b)
	})
}

func TestStateIncludesSessionsAndControlGroup(t *testing.T) {
	runSim(t, func(w *simCluster) {
		w.startReady(3)
		w.wantLord(failoverBound(), w.machine(3))

		sizes := map[op.PartKind]int64{}
		for _, part := range w.machine(3).running().stateUsage() {
			sizes[part.Kind] += part.Bytes
		}
		if sizes[op.PartSessions] == 0 || sizes[op.PartLeases] == 0 {
			w.t.Errorf("the state lacks the sessions or the leases: %v", sizes)
		}
	})
}
