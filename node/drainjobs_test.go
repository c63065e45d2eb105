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
