//go:build simulation

package cachefsm

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cohortd/cohort/cachefsm/cache"
)

// The log grows during a slow snapshot transfer. The entries after the snapshot must still exist when it completes.
func TestCompactionWaitsForSlowSnapshotTransfer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disks := map[string]*stallableDisk{}
		r := startCluster(t, 3, withSlowSnapshots(disks, make(chan string, 100)))
		leader, gone := r.waitLeader(), r.follower()
		for i := range 300 { // 18 MB takes 30 s to send, and a snapshot is taken every 5 to 10 s
			r.do(leader.id, cache.Set("c", fmt.Sprint(i), make([]byte, 60_000), 0))
		}

		r.kill(gone.id)
		more := func() { r.do(leader.id, cache.Set("c", "k", make([]byte, 100), 0)); time.Sleep(50 * time.Millisecond) }
		for range 400 {
			more()
		}

		r.start(gone.id)
		start := time.Now()
		for r.nodes[gone.id].g.raft.AppliedIndex()+maxCatchUpLag < leader.g.raft.AppliedIndex() {
			if more(); time.Since(start) > 2*time.Minute {
				t.Fatalf("follower is still at index %d of %d", r.nodes[gone.id].g.raft.AppliedIndex(), leader.g.raft.AppliedIndex())
			}
		}

		t.Logf("follower caught up after %v", time.Since(start))
		if first, _ := disks[leader.id].FirstIndex(); first == 1 {
			t.Error("the log was never compacted")
		}
	})
}
