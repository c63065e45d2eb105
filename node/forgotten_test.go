//go:build simulation

package node

import (
	"fmt"
	"net/http"
	"testing"
	"time"
)

// Former leaders have idle raft connections to each other, which only the next election uses.
func TestFailoverAfterForgottenConnections(t *testing.T) {
	for seed := range uint64(*singleFaultSeeds) {
		for _, forgotten := range []string{"n2", "n3"} {
			t.Run(fmt.Sprint(forgotten, "/", seed), func(t *testing.T) {
				runSim(t, func(w *simCluster) {
					w.net.Seed(seed)
					w.rules = withLimits("name=a,rate=1000/m,allowance=off,unavailable=closed")
					n1, n2, n3 := w.startLedByFirst()
					for _, b := range []*simMachine{n2, n3, n1} {
						w.makeLeader("control", b)
						w.makeLeader("cache", b)
						time.Sleep(time.Second)
					}

					w.net.Forget(forgotten)
					w.wantStableLord(20*time.Second, n3)

					n1.kill()
					start := time.Now()
					if status := n2.get("/a/k"); status != http.StatusOK || time.Since(start) > time.Second {
						w.t.Errorf("n2 responded %d after %v\n%s", status, time.Since(start), w.state())
					}
					w.wantStableLord(10*time.Second, n3)
				})
			})
		}
	}
}
