//go:build simulation && !race

package node

import (
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/cohortd/cohort/api"
)

// The race detector would make this test take about a minute.
func TestClusterHealthReportsNoProblemInTenMinutesOfLoadAndReloads(t *testing.T) {
	runSim(t, func(w *simCluster) {
		log := new(logBuffer)
		w.log = slog.New(slog.NewTextHandler(log, nil))
		all := w.startReady(3, withDisk)
		w.awaitHealthy(1)

		w.opInterval = 500 * time.Millisecond
		stop := w.flood(3, "n", all...)
		defer stop()
		for i := range 12 {
			all[i%3].upgrade(time.Duration(1+i%4) * 200 * time.Millisecond)
			for began := time.Now(); time.Since(began) < 50*time.Second; {
				for _, b := range all {
					if h := b.clusterHealth(); h.State != api.Healthy {
						t.Fatalf("at %v, %v after the reload of %s: %s reports %+v", w.now(), time.Since(began), all[i%3].name, b.name, h.Problems)
					}
				}
				time.Sleep(min(20*time.Millisecond+time.Since(began)/10, time.Second)) // most often just after the reload
			}
		}

		if text := log.take(); strings.Contains(text, "health problem") {
			t.Errorf("a problem was logged:\n%s", text)
		}
	})
}
