//go:build simulation

package node

import (
	"testing"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/daemons"
	"github.com/cohortd/cohort/internal/health/clusterhealth"
)

func TestMissingDaemonIsProblemOnlyAfterRollout(t *testing.T) {
	runSim(t, func(w *simCluster) {
		app := []daemons.Daemon{{Name: "app", Legion: "blue", Command: "app"}}
		all := w.startReady(3, withDisk, func(b *simMachine) {
			if b.name != "n3" {
				b.cfg.Daemons = app
			}
		})

		announce := func() {
			if err := all[0].callAPI("POST /v1/rollout", new(api.Rollout)); err != nil {
				w.t.Fatal(err)
			}
		}

		for range 4 {
			time.Sleep(api.RolloutInterval)
			if p := all[1].clusterHealth().Problems; len(p) > 0 {
				w.t.Fatalf("problems during a rollout: %+v", p)
			}
			announce()
		}

		differs := func(h api.Health) bool {
			return h.State == api.Degraded && h.FailureTolerance == 1 && len(h.Problems) == 1 && len(h.Problems[0].ReportedBy) == 3 &&
				h.Problems[0].Kind == string(clusterhealth.ConfigDiffers) && h.Problems[0].Node == "n3" &&
				h.Problems[0].Cause == "the candidates of legion blue differ: daemon app is configured on n1, n2 but not on n3"
		}
		w.awaitHealth(40*time.Second, all, differs)

		announce() // the problem lasts until the rollout has repaired it
		w.awaitHealth(0, all[:1], differs)
		all[2].stop()
		all[2].cfg.Daemons = app
		all[2].start()
		w.awaitHealthy(1)
	})
}
