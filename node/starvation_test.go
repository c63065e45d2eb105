package node

import (
	"slices"
	"testing"
	"time"

	"github.com/cohortd/cohort/api"
)

func TestStarvedNodeIsReportedInsteadOfDiskAndFirewall(t *testing.T) {
	runSim(t, func(w *simCluster) {
		n1, n2, n3 := w.startLedByFirst()
		pause := func(d time.Duration) {
			n2.pause()
			time.Sleep(d)
			n2.resume()
			time.Sleep(time.Millisecond)
		}
		isStarved := func(p api.Problem) bool { return p.Kind == "cpu-starved" && p.Node == n2.name }

		pause(6 * time.Second)
		time.Sleep(2 * time.Second)
		w.awaitHealth(0, w.all(), func(h api.Health) bool { return !slices.ContainsFunc(h.Problems, isStarved) })

		// A real node that is starved also finishes its writes late, and misses the deadlines of UDP probes.
		n2.disk.setLatency(400 * time.Millisecond)
		w.net.DropUDP(n2.name, n1.name)
		w.net.DropUDP(n2.name, n3.name)
		for range 40 {
			pause(500 * time.Millisecond)
		}
		w.awaitHealth(0, w.all(), func(h api.Health) bool { return len(h.Problems) == 1 && isStarved(h.Problems[0]) })

		// Its TCP handshakes time out too, which it reports to the peer.
		w.net.Heal()
		w.net.DropTCP(n2.name, n3.name)
		for range 50 {
			pause(500 * time.Millisecond)
		}
		w.awaitHealth(0, w.all(), func(h api.Health) bool { return len(h.Problems) == 1 && isStarved(h.Problems[0]) })

		n2.disk.setLatency(0)
		w.net.Heal()
		w.awaitHealth(30*time.Second, w.all(), func(h api.Health) bool { return h.State == api.Healthy })
	})
}
