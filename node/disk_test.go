package node

import (
	"testing"
	"time"

	"github.com/cohortd/cohort/api"
)

// An idle group has no new writes to replace the slow ones, so only the probe shows the recovery.
func TestDiskSlowEndsInIdleGroup(t *testing.T) {
	runSim(t, func(w *simCluster) {
		b := w.startReady(3)[0]
		g := b.running().cache
		b.disk.setLatency(300 * time.Millisecond)
		for range 4 {
			if _, err := g.RequestDigest(w.t.Context()); err != nil {
				w.t.Fatal(err)
			}
			time.Sleep(time.Second)
		}
		w.awaitHealth(detectionTime, w.live(), func(h api.Health) bool { return h.State == api.Degraded })
		time.Sleep(20 * time.Second) // leader moves and events cause more writes

		b.disk.setLatency(0)
		w.eventually(10*time.Second, "the disk is fast again", func() bool { return g.Disk().SyncLatency < time.Millisecond })
		w.awaitHealthy(1)
	})
}
