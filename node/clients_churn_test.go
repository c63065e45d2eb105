//go:build simulation

package node

import (
	"fmt"
	"net/http"
	"runtime"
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
