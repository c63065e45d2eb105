package node

import "testing"

func TestLordAndCounterSurviveCrash(t *testing.T) {
	runSim(t, func(w *simCluster) {
		w.startReady(3) // n3 has the highest valor, so it is lord
		w.mustInc(w.machine(3), "visits")

		w.machine(3).crash()

		w.wantLord(failoverBound(), w.machine(2))
		if got := w.count(w.machine(1), "visits"); got != 1 {
			w.t.Errorf("visits = %d, want 1", got)
		}
	})
}
