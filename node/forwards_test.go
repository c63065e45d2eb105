package node

import (
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/cohortd/cohort/internal/config"
	"github.com/cohortd/cohort/router"
)

func TestLordVariableAndEndpointFollowLord(t *testing.T) {
	runSim(t, func(w *simCluster) {
		w.rules = func(c *config.Config) {
			c.Rules = []router.Rule{{Chain: "route", Kind: router.KindRun, Action: "addheader:Lord: ${lord[blue]}"}}
		}

		expect := func(lord *simMachine, on ...*simMachine) {
			t.Helper()
			for _, b := range on {
				wantHost, wantStatus := "", http.StatusServiceUnavailable
				if lord != nil {
					wantHost = lord.ip
				}
				if b == lord {
					wantStatus = http.StatusOK
				}

				resp := httptest.NewRecorder()
				b.running().Handler().ServeHTTP(resp, httptest.NewRequest(http.MethodGet, "/", nil))
				if got := resp.Header().Get("Lord"); got != wantHost {
					w.t.Errorf("at %v: ${lord[blue]} on %s = %q, want %q", w.now(), b.name, got, wantHost)
				}
				if got := b.serveAPI(apiRequest("GET /v1/legions/blue/lord", "")); got.Code != wantStatus {
					w.t.Errorf("at %v: lord endpoint on %s = %d %s, want %d", w.now(), b.name, got.Code, got.Body, wantStatus)
				}
			}
		}

		all := w.startReady(3, withDisk)
		time.Sleep(time.Second)
		expect(all[2], all...)

		for _, b := range all {
			b.upgrade(100 * time.Millisecond)
			for !b.running().up.Load() {
				time.Sleep(time.Microsecond)
			}
			if got, _ := (lordLocator{b.running(), "blue"}).Lord(); got.Host != all[2].ip {
				w.t.Errorf("the lord is %q on %s, right after its upgrade", got.Host, b.name)
			}
			time.Sleep(3 * time.Second)
		}

		changed := lordLocator{all[2].running(), "blue"}.Changed()
		w.net.Isolate(all[2].name)
		w.wantLord(15*time.Second, all[1])
		time.Sleep(time.Second)
		expect(all[1], all[0], all[1])
		expect(nil, all[2]) // its log still shows it as the holder

		select {
		case <-changed:
		default:
			w.t.Error("the forwarders of the partitioned lord were not notified")
		}
	})
}
