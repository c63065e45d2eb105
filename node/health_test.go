package node

import (
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cohortd/cohort/internal/health"
)

func TestLordStaysWhenCheckFailsOnAllNodes(t *testing.T) {
	var down atomic.Bool
	database := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		if down.Load() {
			w.WriteHeader(http.StatusServiceUnavailable)
		}
	}))
	defer database.Close()

	check, err := health.NewCheck(database.URL + "/")
	if err != nil {
		t.Fatal(err)
	}

	runSim(t, func(w *simCluster) {
		check.Legion = w.legion.Name
		for i := range 3 {
			w.add(i+1, func(b *simMachine) { b.cfg.HealthChecks = []health.Check{check} })
		}
		for _, b := range w.all() {
			b.start()
			time.Sleep(730 * time.Millisecond)
		}

		lord := w.machine(3)
		w.wantLord(20*time.Second, lord)

		// The outages begin at different times between two probes.
		for i := range 4 {
			w.wantStableLord(8*time.Second, lord)
			offset := time.Duration(250+500*i) * time.Millisecond
			time.Sleep(time.Until(time.Now().Truncate(check.Interval).Add(check.Interval + offset)))

			down.Store(true)
			w.wantStableLord(10*time.Second, lord)
			if lord.running().legion(check.Legion).View().Unhealthy() == "" {
				w.t.Fatal("the check of the lord has not failed")
			}
			down.Store(false)
		}
		w.wantStableLord(8*time.Second, lord)
	})
}
