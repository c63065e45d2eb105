//go:build simulation

package node

import (
	"fmt"
	"net/http"
	"runtime"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cohortd/cohort/cachefsm"
)

// The voters restart, so only the raft configuration says which of the two dead nonvoters is a client.
func TestDeadClientIsRemovedAfterFiveMinutesButSpareIsNot(t *testing.T) {
	runSim(t, func(w *simCluster) {
		w.expect = 5
		voters := w.startReady(5, withDisk)
		spare := w.add(6)
		spare.start()
		client := w.startGateways(1, withDisk)[0]
		w.wantNonvoters(5*time.Second, voters[0], 2)

		spare.kill()
		client.kill()
		for _, b := range voters {
			b.kill()
		}
		for _, b := range voters {
			b.start()
		}

		time.Sleep(cachefsm.ClientReapAfter - 5*time.Second)
		w.wantNonvoters(0, voters[0], 2)
		time.Sleep(15 * time.Second)
		w.wantNonvoters(0, voters[0], 1)
		if voters[0].running().control.MemberName(spare.id) == "" {
			t.Error("the spare was removed")
		}

		client.start()
		w.wantReadyz(10*time.Second, client, http.StatusOK, "")
	})
}

func TestFiftyGatewaysShareExactLimitAcrossFailover(t *testing.T) {
	runSim(t, func(w *simCluster) {
		const count, limit, maxReportSize = 50, 200, 1000
		w.rules = withLimits(fmt.Sprintf("name=api,rate=%d/h", limit))
		voters := w.startReady(3)
		lord, successor := voters[2], voters[1]
		epoch := lord.epoch()

		arbiters := w.startGateways(5, asArbiter)
		gateways := slices.Concat(arbiters, w.startGateways(count-len(arbiters)))
		w.wantNonvoters(time.Second, lord, count)
		w.wantStableLord(2*time.Second, lord)
		if lord.epoch() != epoch {
			w.t.Error("the lord has changed while the gateways joined")
		}

		size := len(lord.reportOf(gateways[0]))
		w.t.Logf("the health report of a gateway has %d bytes", size)
		if size > maxReportSize {
			w.t.Errorf("want a report of at most %d bytes", maxReportSize)
		}

		if got := burst(gateways, "/api/before", 2*limit, count, 10*time.Millisecond); got != limit {
			w.t.Errorf("admitted %d requests before the failover, want %d", got, limit)
		}

		// One crash ends both the lordship and the leadership of the group that counts.
		if leader := w.leader("cache"); leader != lord {
			w.wantNoError(leader.running().cache.TransferTo(w.t.Context(), lord.id, "test"))
		}
		admitted := burst(gateways, "/api/across", limit/2, count, 10*time.Millisecond)
		lord.crash()
		admitted += burst(gateways, "/api/across", limit/5, count, 10*time.Millisecond)
		w.wantStaysReady(5*time.Second, gateways...)

		w.wantLord(15*time.Second, successor)
		for _, b := range arbiters {
			w.eventually(5*time.Second, b.name+" follows "+successor.name, func() bool {
				got, _ := lordLocator{b.running(), "blue"}.Lord()
				return got.Host == successor.ip
			})
		}
		for _, b := range gateways {
			b.wantStatuses("/api/before", "429")
		}

		admitted += burst(gateways, "/api/across", limit, count, 10*time.Millisecond)
		if admitted != limit {
			w.t.Errorf("admitted %d requests across the failover, want %d", admitted, limit)
		}
	})
}

// Each client has a new name and address, is a member of the legion, and holds an allowance. One in five is killed.
// The test does not run in parallel, because it measures the heap.
func TestFiveHundredDepartedClientsLeaveBoundedState(t *testing.T) {
	testKeys()
	synctest.Test(t, func(t *testing.T) {
		const rounds, perRound, limit = 100, 5, 6400
		w := newSimCluster(t)
		w.rules = withLimits(fmt.Sprintf("name=api,rate=%d/m,cost=100", 100*limit))
		voters := w.startReady(3, func(b *simMachine) { b.cfg.Raft.ReapAfter = 40 * time.Second })
		lord := voters[2]
		epoch := lord.epoch()

		var heapAfterFirstHalf uint64
		for round := range rounds {
			gateways := w.startGateways(perRound, asArbiter)
			for _, b := range gateways {
				for i := range 20 {
					b.wantStatuses(fmt.Sprintf("/api/%s-%d", b.name, i), "200")
				}
			}

			gateways[0].kill()
			stopTogether(gateways[1:]...)
			for _, b := range gateways {
				<-b.done
				b.unplug()
				b.starter = nil // it refers to the node
			}
			if round == rounds*6/10 {
				heapAfterFirstHalf = liveHeap()
			}
		}

		w.wantNonvoters(time.Minute, lord, 0)
		time.Sleep(time.Minute)
		if grown := int64(liveHeap() - heapAfterFirstHalf); grown > 32<<20 {
			t.Errorf("the heap has grown by %d MiB for the last 200 clients", grown>>20)
		} else {
			t.Logf("the heap has grown by %d KiB for the last 200 clients", grown>>10)
		}
		if known := len(lord.running().cluster.Members()); known > 3+256 {
			t.Errorf("gossip knows %d nodes", known)
		}

		gateways := w.startGateways(2, asArbiter)
		if got := burst(gateways, "/api/k", limit+100, 50, time.Millisecond); got != limit {
			t.Errorf("new clients admitted %d requests, want %d", got, limit)
		}
		w.awaitHealthy(1)
		if !lord.isLord() || lord.epoch() != epoch {
			t.Error("the lord has changed")
		}
	})
}

func liveHeap() uint64 {
	runtime.GC()
	runtime.GC()
	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	return stats.HeapAlloc
}
