package cachefsm

import (
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cohortd/cohort/cachefsm/cache"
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
