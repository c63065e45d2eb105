package cachefsm

import (
	"bytes"
	"testing"
	"time"

	"github.com/cohortd/cohort/cachefsm/cache"
	"github.com/cohortd/cohort/cachefsm/davlock"
	"github.com/cohortd/cohort/cachefsm/op"
)

// Snapshots are compatible in both directions between versions with and without the second state machine.
func TestCombinedStateMachineSnapshotsAreCompatible(t *testing.T) {
	one := newCacheFSM()
	one.apply(2, time.Minute, chunkOf("a", 1, inc("k")))
	old := snapshotOf(t, one)
	locks := davlock.New()
	two := newFSM(Combine(cache.New(), davlock.FirstKind, locks))
	if err := two.restore(bytes.NewReader(old)); err != nil {
		t.Fatalf("restore of a snapshot without locks: %v", err)
	}
	lock := davlock.Create(0, davlock.Lock{Token: "t", Path: "/s", TTL: time.Hour})
	results := two.apply(3, 2*time.Minute, chunkOf("a", 2, inc("k"), lock)).results
	if results[0].Num != 2 || results[1].Code != op.OK || len(locks.Covering("/s")) != 1 || !two.timed.Load() {
		t.Errorf("applied: %+v, locks %v", results, locks.Covering("/s"))
	}
	if r := two.read(davlock.Changed()); r.Num != 3 {
		t.Errorf("read: %+v", r)
	}
	both := snapshotOf(t, two)
	if err := one.restore(bytes.NewReader(both)); err != nil || one.read(cache.Get("c", "k")).Num != 2 {
		t.Errorf("restore by a version without locks: %v", err)
	}
	two.apply(4, 2*time.Minute, chunkOf("a", 4, inc("k"), davlock.Unlock("t", "/s", "")))
	for cut := len(snapshotOf(t, one)) + 1; cut < len(both); cut++ {
		if err := two.restore(bytes.NewReader(both[:cut])); err == nil {
			t.Errorf("restore of %d of %d bytes succeeded", cut, len(both))
		}
	}
	if got := two.read(cache.Get("c", "k")).Num; got != 3 || len(locks.Covering("/s")) != 0 {
		t.Errorf("after a restore that failed the counter is %d, want 3, and there are %d locks, want none", got, len(locks.Covering("/s")))
	}
	if err := two.restore(bytes.NewReader(both)); err != nil || len(locks.Covering("/s")) != 1 {
		t.Errorf("restore: %v, locks %v", err, locks.Covering("/s"))
	}
}
