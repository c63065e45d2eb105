//go:build simulation

package node

import (
	"net/http"
	"testing"
	"time"
)

func TestJoiningGatewayIsNotBehind(t *testing.T) {
	runSim(t, func(w *simCluster) {
		w.snapshotEvery = 100_000 // the state is small, so a snapshot would end the lag
		w.rules = withLimits("name=api,rate=100/m")
		voter := w.startReady(3)[0]
		w.storePages(voter)
		time.Sleep(5 * time.Second)

		// A client joins when it has the latest counts, so they must keep changing.
		w.net.Throttle("n4", pageRate*6/10)
		voter.wantResponse("/api/k", http.StatusOK)
		gateway := w.addClient()
		for range 40 {
			voter.wantResponse("/api/k", http.StatusOK)
			w.wantHealthyFor(time.Second, voter)
		}
		w.wantReadyz(time.Second, gateway, http.StatusServiceUnavailable, "has not joined")

		w.net.Throttle(gateway.name, 0)
		w.wantHealthyFor(5*time.Second, voter)
		w.wantReadyz(time.Second, gateway, http.StatusOK, "")
	})
}
