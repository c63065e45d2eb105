//go:build simulation

package node

import (
	"testing"
	"time"
)

func TestDefaultDrainStopsJobAfterAnHour(t *testing.T) {
	runSim(t, func(w *simCluster) {
		w.expect = 1
		w.legion.Quorum = 1
		w.withJobs(rarely).duration = 2 * time.Hour
		b := w.startReady(1)[0]
		w.wantLord(10*time.Second, b)
		b.postJob("run")

		start := time.Now()
		w.wantNoError(b.callAPI("POST /v1/drain", new(any)))
		if took := time.Since(start); took.Round(time.Minute) != time.Hour {
			w.t.Errorf("the drain took %v, want an hour", took)
		}
	})
}

// The hour covers both waits, and ends although no client waits for the drain.
func TestAbandonedDrainHoldsJobsForAnHourAtMost(t *testing.T) {
	runSim(t, func(w *simCluster) {
		w.expect = 1
		w.legion.Quorum = 1
		w.withJobs(rarely, "@every 20m y").duration = 50 * time.Minute
		b := w.startReady(1)[0]
		w.wantLord(10*time.Second, b)
		b.postJob("run")

		w.wantNoError(b.running().applyDrain(true, forRunningJobs))
		time.Sleep(time.Hour - time.Second)
		if !b.isLord() {
			w.t.Error("the drain did not wait for the later runs")
		}
		w.eventually(10*time.Second, "the legion is handed over", func() bool { return !b.isLord() })
	})
}
