package cachefsm

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/cohortd/cohort/cachefsm/cache"
	"github.com/cohortd/cohort/cachefsm/internal/store"
)

// wantNoCommit starts an increment on the leader, and checks that it is not committed within a second. It returns the
// channel that receives its result.
func (c *testCluster) wantNoCommit(leader *testNode) <-chan error {
	c.t.Helper()
	before := leader.g.raft.LastIndex()
	result := make(chan error, 1)
	ctx := c.ctx(10 * time.Second)
	go func() {
		_, err := leader.g.Do(ctx, inc("k"))
		result <- err
	}()

	time.Sleep(time.Second)
	for id, m := range c.nodes {
		if got := m.g.raft.CommitIndex(); got > before {
			c.t.Errorf("%s has committed entry %d while its write is blocked", id, got)
		}
	}
	return result
}

func TestNothingCommitsWhileOnlyTheLeadersWriteIsBlocked(t *testing.T) {
	for _, end := range []string{"resume", "failure", "crash"} {
		t.Run(end, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newChaosCluster(t, 1)
				f.w.setLatency(0)
				leader := f.waitLeader()
				f.waitSameIndex()
				disk := f.disks[leader.id]
				stored, _ := disk.LastIndex()

				disk.setStalled(true)
				result := f.wantNoCommit(leader)
				if got, _ := f.disks[f.follower().id].LastIndex(); got != stored+1 {
					t.Errorf("the log of a follower ends at %d during the leader's write of %d", got, stored+1)
				}

				switch end {
				case "resume":
					disk.setStalled(false)
				case "failure":
					disk.crashed.Store(true)
					disk.setStalled(false)
					time.Sleep(100 * time.Millisecond)
					fallthrough
				case "crash":
					f.crash(leader.id)
					if got, _ := disk.LastIndex(); got != stored || leader.g.raft.CommitIndex() > stored {
						t.Errorf("the leader has stored %d and committed %d, want %d", got, leader.g.raft.CommitIndex(), stored)
					}
					f.start(leader.id)
				}

				if err := <-result; (err == nil) != (end == "resume") {
					t.Errorf("Do = %v", err)
				}

				// Both followers have the entry, so it survives.
				f.waitLeader()
				if got := f.read(leader.id, cache.Get("c", "k"), true).Num; got != 1 {
					t.Errorf("the counter is %d, want 1", got)
				}
			})
		})
	}
}

func TestFollowerAcknowledgesOnlySyncedEntries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newChaosCluster(t, 1)
		f.w.setLatency(0)
		leader := f.waitLeader()
		f.waitSameIndex()
		for id, disk := range f.disks {
			disk.setStalled(id != leader.id)
			defer disk.setStalled(false)
		}
		f.wantNoCommit(leader)
	})
}

func TestOnlyVoterCommitsOnlySyncedEntries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := &stallableDisk{InmemStore: raft.NewInmemStore()}
		r := startCluster(t, 1, func(o *Options) { o.faults = func(b *store.Backends) { b.LogStore = disk } })
		synctest.Wait() // an earlier write that is still pending would block the increment before it is appended
		disk.setStalled(true)
		defer disk.setStalled(false)
		r.wantNoCommit(r.leader())
	})
}
