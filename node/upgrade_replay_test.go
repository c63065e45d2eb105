package node

import (
	"path/filepath"
	"testing"
	"time"
)

// The latest snapshot has the first of two hold-downs, which have both been cleared. A new binary that began with that
// snapshot would take it for a new failure, and a rollout would stop.
func TestUpgradeDoesNotShowHoldDownThatHasEnded(t *testing.T) {
	runSim(t, func(w *simCluster) {
		const snapshotEvery = 128
		w.snapshotEvery = snapshotEvery
		n3 := w.startReady(3, withDisk)[2]
		snapshots := func() int {
			names, _ := filepath.Glob(filepath.Join(n3.cfg.Data, "control", "snapshots", "*")) // the pattern is valid
			return len(names)
		}

		holdDown := func() {
			failingCheck(n3)
			n3.upgrade(100 * time.Millisecond)
			w.wantLord(20*time.Second, w.machine(2))
		}
		release := func() {
			n3.cfg.HealthChecks = nil
			n3.upgrade(100 * time.Millisecond)
			time.Sleep(time.Second)
			w.wantNoError(w.machine(1).callAPI("POST /v1/legions/blue/clear", new(any)))
			w.wantLord(20*time.Second, n3)
		}

		w.eventually(2*time.Minute, "a snapshot is almost due", func() bool { return n3.running().control.LastApplied() >= snapshotEvery-30 })
		holdDown()
		if snapshots() > 0 {
			t.Fatal("the snapshot was taken before the hold-down")
		}

		w.eventually(30*time.Second, "n3 has a snapshot", func() bool { return snapshots() == 1 })
		if self, _ := n3.blue().View().Member(n3.id); !self.HeldDown {
			t.Fatal("the snapshot was taken after the hold-down")
		}

		release()
		holdDown()
		release()
		time.Sleep(2 * time.Second)
		if got := snapshots(); got != 1 {
			t.Fatalf("n3 has %d snapshots, want only the first", got)
		}

		n3.upgrade(100 * time.Millisecond)
		for range 1000 {
			time.Sleep(time.Millisecond)
			if self, _ := n3.blue().View().Member(n3.id); self.HeldDown || self.WasHeldDown {
				t.Fatalf("n3 is held down: %t, and has a hold-down on record: %t; want neither", self.HeldDown, self.WasHeldDown)
			}
		}
	})
}
