package cachefsm

import (
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cohortd/cohort/cachefsm/cache"
	"github.com/cohortd/cohort/cachefsm/internal/store"
)

func TestTransferTo(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := startCluster(t, 3, nil)
		r.transfer("n1")
		leader := r.nodes["n1"].g
		if err := r.nodes["n2"].g.TransferTo(r.ctx(time.Second), "n3", "test"); err == nil {
			t.Error("TransferTo succeeded on a follower")
		}
		if err := leader.TransferTo(r.ctx(time.Second), "nobody", "test"); err == nil {
			t.Error("TransferTo an unknown node succeeded")
		}
		if err := leader.TransferTo(r.ctx(time.Second), "n1", "test"); err != nil {
			t.Errorf("to itself: %v", err)
		}
		if err := leader.TransferTo(r.ctx(time.Second), "", "test"); err != nil {
			t.Errorf("to the most up-to-date voter: %v", err)
		}
		if id := r.waitLeader().id; id == "n1" {
			t.Error("n1 is still the leader")
		}
	})
}

// A transfer to an unreachable voter times out, and the leader keeps serving.
func TestTransferToPartitionedVoterTimesOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := startCluster(t, 3, nil)
		r.transfer("n1")
		r.w.isolate("n3")
		time.Sleep(100 * time.Millisecond)
		start := time.Now()
		if err := r.nodes["n1"].g.TransferTo(r.ctx(time.Minute), "n3", "test"); err == nil {
			t.Error("leadership went to a partitioned node")
		}
		if d := time.Since(start); d > 3*time.Second {
			t.Errorf("TransferTo failed only after %v", d)
		}

		for i := range 3 {
			if res := r.do("n2", inc("k")); res.Num != int64(i+1) {
				t.Errorf("increment %d afterwards = %+v", i+1, res)
			}
		}
		r.w.heal()
		r.transfer("n3")
		r.do("n1", inc("k"))
	})
}

// Under load, each transfer reaches its target on the first attempt and no write is delayed for long.
func TestTransferUnderLoad(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := startCluster(t, 3, nil)
		r.w.setLatency(15 * time.Millisecond) // so that some entry is always not yet fully replicated
		var c counterResults
		var running sync.WaitGroup
		stop := make(chan struct{})

		for _, m := range r.nodes {
			for range 8 {
				running.Go(func() {
					for {
						select {
						case <-stop:
							return
						case <-time.After(time.Millisecond):
						}

						start := time.Now()
						res, err := m.g.Do(r.t.Context(), inc("k"))
						c.record(res, err)
						if d := time.Since(start); d > time.Second {
							t.Errorf("an increment took %v", d)
						}
					}
				})
			}
		}

		for _, id := range []string{"n1", "n2", "n3", "n1", "n2"} {
			leader := r.waitLeader()
			if leader.id == id {
				continue
			}
			if err := leader.g.TransferTo(r.ctx(5*time.Second), id, "test"); err != nil {
				t.Errorf("TransferTo(%s) = %v", id, err)
			}
			if got := r.waitLeader().id; got != id {
				t.Errorf("leadership went to %s, not to %s", got, id)
			}
			time.Sleep(200 * time.Millisecond)
		}

		close(stop)
		running.Wait()
		c.check(t, r.read("n1", cache.Get("c", "k"), true).Num)
		if c.unknown > 0 || c.refused > 0 {
			t.Errorf("%d unknown, %d rejected; want none", c.unknown, c.refused)
		}
	})
}

// Without OverlapWrites, the leader sends an entry only after its own write. A successor that is nominated during that write
// lacks the entry, and the voters that receive it refuse their votes.
func TestTransferDuringLeaderWriteNeedsOneElection(t *testing.T) {
	const latency = 20 * time.Millisecond
	for _, overlap := range []bool{false, true} {
		t.Run(fmt.Sprintf("OverlapWrites=%v", overlap), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := startCluster(t, 3, func(o *Options) {
					o.OverlapWrites = overlap
					o.faults = func(b *store.Backends) {
						disk := slowDisk{LogStore: b.LogStore, StableStore: b.StableStore, latency: latency}
						b.LogStore = disk
						b.StableStore = disk
					}
				})
				r.w.setLatency(200 * time.Microsecond)

				for delay := time.Millisecond; delay < 2*latency; delay += 4 * time.Millisecond {
					time.Sleep(time.Second)
					leader := r.waitLeader()
					target := r.follower()
					term, _ := leader.g.Leading()

					var writing sync.WaitGroup
					writing.Go(func() { r.do(leader.id, inc("k")) })
					time.Sleep(delay)
					err := leader.g.TransferTo(r.ctx(time.Minute), target.id, "test")
					writing.Wait()

					next := r.waitLeader()
					nextTerm, _ := next.g.Leading()
					if err != nil || next != target || nextTerm != term+1 {
						t.Errorf("%v after the write began: error %v, %s leads in term %d; want %s in term %d",
							delay, err, next.id, nextTerm, target.id, term+1)
					}
				}
			})
		})
	}
}

func TestTransferWaitsOneTimeoutForHungWrite(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var hung atomic.Bool
		resume := make(chan struct{})
		r := startCluster(t, 3, func(o *Options) {
			o.OverlapWrites = false
			id := o.ID
			o.BeforeWrite = func() error {
				if id == "n1" && hung.Load() {
					<-resume
				}
				return nil
			}
		})
		r.transfer("n1")
		leader := r.nodes["n1"].g

		hung.Store(true)
		var writing sync.WaitGroup
		defer writing.Wait()
		defer close(resume) // also after a failure, or the node could not stop
		writing.Go(func() { r.do("n3", inc("k")) })
		synctest.Wait()

		// The leader's main loop is blocked, so it does not notice the election, and TransferTo times out.
		start := time.Now()
		writing.Go(func() { _ = leader.TransferTo(r.ctx(time.Minute), "n2", "test") })
		eventually(t, "n2 leads", func() bool {
			_, leads := r.nodes["n2"].g.Leading()
			return leads
		})
		if took := time.Since(start); took > leader.o.Timeout+100*time.Millisecond {
			t.Errorf("the transfer took %v, want at most the timeout of %v", took, leader.o.Timeout)
		}
	})
}
