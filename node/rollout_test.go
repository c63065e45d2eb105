package node

import (
	"context"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/host/apiserver"
)

// announce sends a request of `cohort reload --all` or `cohort upgrade --all`, and reports whether it was refused.
func (m *simMachine) announce(query string) (busy bool) {
	m.w.t.Helper()
	var result api.Rollout
	m.w.wantNoError(m.callAPI("POST /v1/rollout?"+query, &result))
	return result.Busy
}

func TestInterruptedCommandDoesNotExcludeTheNext(t *testing.T) {
	// Each case interrupts a command on local.
	interruptions := map[string]func(w *simCluster, local, slow *simMachine){
		"an announcement arrives after the withdrawal": func(_ *simCluster, local, _ *simMachine) {
			local.announce("id=first&done=1")

			canceled, cancel := context.WithCancel(context.Background())
			cancel()
			request := apiRequest("POST /v1/rollout?id=first", "").WithContext(canceled)
			apiserver.Handler(local.running().host.Routes()).ServeHTTP(httptest.NewRecorder(), request)
		},
		"a node misses the withdrawal": func(w *simCluster, local, slow *simMachine) {
			local.announce("id=first")
			w.net.Isolate(slow.name)
			w.eventually(20*time.Second, "the slow node counts as down", func() bool { return len(local.running().host.LiveMembers()) == 2 })
			local.announce("id=first&done=1")

			w.net.Heal()
			w.eventually(15*time.Second, "the slow node is back", func() bool { return len(local.running().host.LiveMembers()) == 3 })
		},
		"a restart waits for a slow node": func(w *simCluster, local, slow *simMachine) {
			w.net.Isolate(slow.name)
			ctx, cancel := context.WithCancel(context.Background())
			n := local.running()
			w.runs.Go(func() {
				withdraw, _ := n.rollouts.AnnounceRestart(ctx, n.host, "app", 0)
				withdraw()
			})

			time.Sleep(time.Second)
			cancel()
			time.Sleep(10 * time.Millisecond)
		},
	}

	for name, interrupt := range interruptions {
		t.Run(name, func(t *testing.T) {
			runSim(t, func(w *simCluster) {
				all := w.startReady(3)
				interrupt(w, all[1], all[2])

				if all[1].announce("id=second") {
					t.Error("the next rollout is refused")
				}
				if !all[0].announce("id=third") {
					t.Error("a rollout is admitted while another is in progress")
				}
			})
		})
	}
}
