package cachefsm

import (
	"bytes"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cohortd/cohort/cachefsm/cache"
)

// counterInBackup returns the counter k of a backup.
func counterInBackup(t *testing.T, backup *bytes.Buffer) int64 {
	t.Helper()
	f := newFSM(cache.New())
	mustSucceed(t, f.restore(backup))
	return f.read(cache.Get("c", "k")).Num
}

func TestStoredBackupOfWorkingClusterNeedsNoCopy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 3, nil)
		follower := c.follower()
		c.do(c.waitLeader().id, inc("k"))
		synctest.Wait() // the follower has stored the entry, but does not know that it is committed

		var backup bytes.Buffer
		_, err := follower.g.BackupStored(t.Context(), &backup, func() StateMachine {
			t.Error("the state was copied")
			return cache.New()
		})
		mustSucceed(t, err)
		if got := counterInBackup(t, &backup); got != 1 {
			t.Errorf("counter = %d, want 1", got)
		}
	})
}

// interruptedState calls interrupt before each entry.
type interruptedState struct {
	StateMachine
	interrupt func()
}

func (s interruptedState) Advance(at time.Duration) {
	s.interrupt()
	s.StateMachine.Advance(at)
}

func TestBackupCopyStartsAgainAfterCompaction(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 3, func(o *Options) { o.SnapshotEvery = 20 })
		leader := c.waitLeader()
		c.do(leader.id, inc("k"))
		compact := sync.OnceFunc(func() {
			for range 50 {
				c.do(leader.id, inc("k"))
			}
			time.Sleep(11 * time.Second) // for the snapshot
		})

		var backup bytes.Buffer
		_, err := leader.g.backupCopy(t.Context(), &backup, func() StateMachine { return interruptedState{cache.New(), compact} })
		mustSucceed(t, err)
		if got := counterInBackup(t, &backup); got != 51 {
			t.Errorf("counter = %d, want 51", got)
		}
	})
}
