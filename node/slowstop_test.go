//go:build simulation

package node

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/host/apiserver"
	"github.com/cohortd/cohort/legion"
)

func TestDrainWaitsForStopGraceOfLockHolder(t *testing.T) {
	const grace = 90 * time.Second
	runSim(t, func(w *simCluster) {
		b := w.startReady(3)[0]
		post := func(verb string, body, result any) {
			text, _ := json.Marshal(body)
			got := httptest.NewRecorder()
			apiserver.AppHandler(b.running().host.Routes()).ServeHTTP(got, apiRequest("POST /v1/locks/"+verb, string(text)))
			if err := json.Unmarshal(got.Body.Bytes(), result); err != nil || got.Code != http.StatusOK {
				w.t.Fatalf("%s: status %d, body %s", verb, got.Code, got.Body)
			}
		}

		var offer api.AcquireLockResponse
		post("acquire", api.AcquireLockRequest{Name: "job", Client: 7, StopGrace: grace}, &offer)
		drained := make(chan error, 1)
		for seq, start := uint64(1), time.Now(); time.Since(start) < grace; seq++ {
			post("renew", api.RenewLockRequest{Name: "job", Client: 7, Epoch: offer.Epoch, Seq: seq}, new(any))
			if time.Sleep(time.Second); seq == 1 {
				go func() { drained <- b.callAPI("POST /v1/drain", new(any)) }()
			}
		}

		if len(drained) > 0 {
			w.t.Fatalf("the drain returned %v before the holder had stopped", <-drained)
		}
		post("release", api.ReleaseLockRequest{Name: "job", Client: 7, Epoch: offer.Epoch}, new(any))
		if err := <-drained; err != nil {
			w.t.Errorf("drain: %v", err)
		}
	})
}

// The daemons ignore SIGTERM, so each stop takes all of a stop-grace that exceeds the API's usual timeout.
func TestOperationsWaitForSlowStop(t *testing.T) {
	const grace = 70 * time.Second
	call := func(b *simMachine, line string) error { return b.callAPI(line, new(any)) }
	for name, stop := range map[string]func(w *simCluster, lord *simMachine) error{
		"step-down on a node outside the legion": func(w *simCluster, _ *simMachine) error {
			outside := w.add(4, func(b *simMachine) { b.cfg.Legions = []legion.Config{} })
			outside.start()
			w.eventually(20*time.Second, "n4 knows the lease", func() bool { return outside.epoch() != 0 })
			return call(outside, "POST /v1/legions/blue/step-down")
		},
		"drain":                      func(_ *simCluster, lord *simMachine) error { return call(lord, "POST /v1/drain") },
		"drain through another node": func(w *simCluster, _ *simMachine) error { return call(w.machine(1), "POST /v1/members/n3/drain") },
		"leave": func(_ *simCluster, lord *simMachine) error {
			err := call(lord, "POST /v1/leave")
			if err == nil {
				<-lord.done
				lord.markDead()
			}
			return err
		},
		"reload during a drain": func(w *simCluster, lord *simMachine) error {
			if err := lord.running().applyDrain(true, 0); err != nil {
				return err
			}
			time.Sleep(3 * time.Second)
			return lord.running().upgrader.waitUntilIdle(w.t.Context())
		},
	} {
		t.Run(name, func(t *testing.T) {
			runSim(t, func(w *simCluster) {
				w.legion.Timing.StopGrace = grace
				w.ignoreSIGTERM.Store(true)
				defer w.ignoreSIGTERM.Store(false)
				lord := w.startReady(3)[2]
				w.wantLord(20*time.Second, lord)

				var status api.Status
				if err := lord.callAPI("GET /v1/status", &status); err != nil || status.LongestStop < grace {
					w.t.Errorf("longest stop %v, error %v; want more than %v", status.LongestStop, err, grace)
				}

				start := time.Now()
				if err := stop(w, lord); err != nil || time.Since(start) < grace {
					w.t.Errorf("result %v after %v, want success after %v", err, time.Since(start), grace)
				}
				w.wantLord(5*time.Second, w.machine(2))
			})
		})
	}
}
