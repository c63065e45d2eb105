package cachefsm

import (
	"bytes"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/cohortd/cohort/cachefsm/cache"
	"github.com/cohortd/cohort/cachefsm/internal/store"
)

// pacedCluster is a cluster with Options.PaceClients.
type pacedCluster struct {
	*testCluster
	lead *testNode
}

func startPacedCluster(t *testing.T) pacedCluster {
	c := startCluster(t, 3, func(o *Options) { o.PaceClients = true })
	return pacedCluster{c, c.waitLeader()}
}

// writePages appends count entries with values of size bytes.
func (c pacedCluster) writePages(count, size int) {
	for i := range count {
		c.do(c.lead.id, cache.Update("c", fmt.Sprint(i), bytes.Repeat([]byte{byte(i)}, size), 0))
	}
}

func (c pacedCluster) addNonvoter(id string, address func(id, name string) raft.ServerAddress) {
	c.t.Helper()
	c.start(id)
	if err := c.lead.g.raft.AddNonvoter(raft.ServerID(id), address(id, id), 0, 0).Error(); err != nil {
		c.t.Fatal(err)
	}
}

// occupySlots takes all slots until release is called.
func (c pacedCluster) occupySlots() (release func()) {
	q := c.lead.g.trans.(*raftTransport).turns
	return q.await(catchUpSlots*catchUpSlotBytes, true, nil).end
}

// expectCatchUp checks that the nodes get the leader's current log, intact, within the given time.
func (c pacedCluster) expectCatchUp(within time.Duration, ids ...string) {
	c.t.Helper()
	last := c.lead.g.raft.LastIndex()
	deadline := time.Now().Add(within)
	for _, id := range ids {
		g := c.nodes[id].g
		for g.raft.AppliedIndex() < last {
			if time.Now().After(deadline) {
				c.t.Fatalf("%s has %d of %d entries after %v", id, g.raft.AppliedIndex(), last, within)
			}
			time.Sleep(50 * time.Millisecond)
		}

		for index := uint64(1); index <= last; index++ {
			var got, want raft.Log
			_ = c.lead.g.disk.ReadLog(index, &want)
			err := g.disk.ReadLog(index, &got)
			if err != nil || !bytes.Equal(got.Data, want.Data) {
				c.t.Fatalf("entry %d of %s has %d bytes, want %d; error %v", index, id, len(got.Data), len(want.Data), err)
			}
		}
	}
}

func TestOnlyClientsThatAreFarBehindWaitForTurns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startPacedCluster(t)
		release := c.occupySlots()

		c.writePages(200, 100)
		c.addNonvoter("current", clientAddress)
		c.expectCatchUp(time.Second, "current") // many entries behind, but few bytes

		// This voter has become a client, and has not been demoted yet.
		if err := c.lead.g.raft.AddVoter("voter", clientAddress("voter", "voter"), 0, 0).Error(); err != nil {
			t.Fatal(err)
		}
		for range 10 {
			c.writePages(15, 40_000)
			c.expectCatchUp(time.Second, "current")
		}

		c.start("voter")
		c.addNonvoter("future", serverAddress)
		c.addNonvoter("late", clientAddress)
		c.expectCatchUp(5*time.Second, "voter", "future")

		time.Sleep(2 * ReplicationStallThreshold)
		for _, f := range c.lead.g.Signals().Followers {
			if f.ID == "late" && f.Lag < 100 {
				t.Errorf("the late client lacks only %d entries, although it had no turn", f.Lag)
			}
			if f.Stalled > time.Second || f.LastContact > time.Second {
				t.Errorf("a follower looks faulty: %+v", f)
			}
		}

		release()
		c.expectCatchUp(time.Second, "late")
	})
}

func TestFrozenAndRemovedClientsLoseTheirTurns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startPacedCluster(t)
		c.writePages(100, 40_000)
		release := c.occupySlots()
		for i := range catchUpSlots {
			c.addNonvoter(fmt.Sprint("frozen", i), clientAddress)
			c.addNonvoter(fmt.Sprint("removed", i), clientAddress)
		}

		time.Sleep(time.Second)
		for i := range catchUpSlots {
			c.w.isolate(fmt.Sprint("frozen", i))
			if err := c.lead.g.raft.RemoveServer(raft.ServerID(fmt.Sprint("removed", i)), 0, 0).Error(); err != nil {
				t.Fatal(err)
			}
		}

		c.addNonvoter("healthy", clientAddress)
		release()
		c.expectCatchUp(8*time.Second, "healthy")

		c.w.heal()
		c.expectCatchUp(8*time.Second, "frozen0", "frozen3")
	})
}

func TestSlowClientCatchesUpAndYieldsItsTurn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startPacedCluster(t)
		c.writePages(130, 64_000)

		// Each write of 256 KiB takes 0.4 s, so a whole batch would exceed the RPC timeout.
		c.w.setSlowNode("slow", 800*time.Millisecond)
		c.addNonvoter("slow", clientAddress)
		eventually(t, "the slow client has entries", func() bool { return c.nodes["slow"].g.raft.LastIndex() > 0 })

		start := time.Now()
		release := c.occupySlots()
		if waited := time.Since(start); waited > 4*time.Second {
			t.Errorf("the slow client kept its turn for %v", waited)
		}
		release()
		c.expectCatchUp(time.Minute, "slow")
	})
}

func TestWaitingClientsCatchUpUnderNextLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startPacedCluster(t)
		next := c.follower()
		c.writePages(100, 40_000)
		c.occupySlots()
		c.addNonvoter("first", clientAddress)
		c.addNonvoter("second", clientAddress)
		time.Sleep(time.Second)

		c.transfer(next.id)
		c.kill(c.lead.id) // must not wait for the turns
		c.lead = next
		c.expectCatchUp(2*time.Second, "first", "second")
	})
}

// With one batch for each turn, a client among slow ones would receive fewer entries than the leader appends.
func TestFastClientCatchesUpAmongSlowOnesDuringWrites(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startPacedCluster(t)
		c.writePages(200, 20_000)

		// This goroutine stands for slow clients, which use their turns to the end.
		var slowClients sync.WaitGroup
		defer slowClients.Wait()
		slowClients.Go(func() {
			for range 6 {
				release := c.occupySlots()
				time.Sleep(time.Second)
				release()
			}
		})

		c.addNonvoter("fast", clientAddress)
		for start := time.Now(); time.Since(start) < 4*time.Second; {
			c.writePages(10, 20_000)
			time.Sleep(100 * time.Millisecond)
		}
		c.expectCatchUp(200*time.Millisecond, "fast")
	})
}

func TestServingClientOvertakesJoiningOnes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startPacedCluster(t)
		c.addNonvoter("serving", clientAddress)
		c.expectCatchUp(time.Second, "serving")

		var joining sync.WaitGroup
		defer joining.Wait()
		for range 20 {
			joining.Go(func() {
				release := c.occupySlots()
				time.Sleep(time.Second)
				release()
			})
		}

		c.w.isolate("serving")
		c.writePages(100, 20_000)
		c.w.heal()
		c.expectCatchUp(3*time.Second, "serving")
	})
}

// coldLog is a log that is not in the page cache once evicted is set.
type coldLog struct {
	raft.LogStore
	evicted atomic.Bool
	reads   atomic.Int64
}

func (c *coldLog) GetLog(index uint64, l *raft.Log) error {
	err := c.LogStore.GetLog(index, l)
	if c.evicted.Load() && len(l.Data) > 4096 {
		c.reads.Add(1)
		time.Sleep(40 * time.Millisecond)
	}
	return err
}

// Without its turn, a client gets only the first part of a batch, and raft loads the rest again.
func TestTurnLastsWhileLeaderLoadsBatchFromSlowDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const pages = 160
		var c pacedCluster
		c.testCluster = startCluster(t, 3, func(o *Options) {
			o.PaceClients = true
			o.faults = func(b *store.Backends) { b.LogStore = &coldLog{LogStore: b.LogStore} }
		})
		c.lead = c.waitLeader()
		c.writePages(pages, 64_000)
		time.Sleep(time.Second)
		log := c.lead.g.disk.LogStore.(*coldLog)
		log.evicted.Store(true)

		c.addNonvoter("late", clientAddress)
		time.Sleep(30 * time.Second)
		if reads := log.reads.Load(); reads > pages*5/4 { // the rest of a batch that a turn cuts short is read again
			t.Errorf("the leader read %d pages %d times, want each about once", pages, reads)
		}
		c.expectCatchUp(time.Second, "late")
	})
}
