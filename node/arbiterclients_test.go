package node

import (
	"testing"
	"time"
)

// The control leader is not a member of the legion, so a member proposes. The arbiter has the lowest ID.
func TestSettingsOfArbiterClientDoNotApplyToLegion(t *testing.T) {
	runSim(t, func(w *simCluster) {
		const lease = 8 * time.Second
		candidate := func(b *simMachine) {
			b.cfg.Cluster.Client = true
			b.cfg.Legions[0].NoPreempt = true
			b.cfg.Legions[0].Timing.Lease = lease
		}

		w.add(1, asArbiterClient)
		for i := 2; i <= 4; i++ {
			w.add(i, withoutLegions, joins("10.0.0.2", "10.0.0.3", "10.0.0.4"))
		}
		first, better := w.add(5, candidate), w.add(6, candidate)
		for _, b := range w.all()[:5] {
			b.start()
		}

		w.wantLord(20*time.Second, first)
		if got := first.running().leases.State("blue").Timing.Lease; got != lease {
			w.t.Errorf("the lease lasts %v, want the %v of the candidates", got, lease)
		}

		better.start()
		w.wantStableLord(10*time.Second, first)
	})
}
