package node

import (
	"flag"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cohortd/cohort/node/internal/bootstrap"
)

var quietFor = flag.Duration("quiet", 2*time.Minute, "virtual time of TestQuietClusterLogsNothing")

// If cluster-expect is changed on only one node, every node warns about it once.
func TestClusterExpectMismatchIsLoggedOnce(t *testing.T) {
	runSim(t, func(w *simCluster) {
		log := new(logBuffer)
		w.log = slog.New(slog.NewTextHandler(log, nil))
		all := w.startReady(3, withDisk)
		all[1].cfg.Cluster.Expect = 5
		all[1].upgrade(200 * time.Millisecond)
		time.Sleep(bootstrap.ReloadGrace)
		if text := log.take(); strings.Contains(text, "cluster-expect") {
			t.Errorf("unexpected warning during the reload grace period:\n%s", text)
		}
		time.Sleep(3 * bootstrap.ReloadGrace)
		text := log.take()
		for _, want := range []string{"peer=n1 peer_expect=3 local_expect=5", "peer=n3 peer_expect=3 local_expect=5", "peer=n2 peer_expect=5 local_expect=3", "nodes=3 local_expect=5"} {
			if !strings.Contains(text, want) {
				t.Errorf("log does not contain %q", want)
			}
		}
		if got := strings.Count(text, "cluster-expect"); got != 5 {
			t.Errorf("%d warnings, want one for each other node, and one for the node count\n%s", got, text)
		}
	})
}

// A healthy cluster is silent: no safety check fires, no election happens, and nothing is logged.
func TestQuietClusterLogsNothing(t *testing.T) {
	runSim(t, func(w *simCluster) {
		log := new(logBuffer)
		w.log = slog.New(slog.NewTextHandler(log, nil))
		all := w.startReady(3, withDisk)
		time.Sleep(time.Minute)
		log.take()
		for range *quietFor / time.Minute {
			w.count(all[0], "n")
			w.wantStableLord(time.Minute, all[2])
		}
		if text := log.take(); text != "" {
			t.Errorf("unexpected log output:\n%s", text)
		}
	})
}

// When the whole cluster is stopped, no node warns about its peers, whether they stop at the same time or became
// unreachable just before.
func TestQuietShutdownLogsNoWarnings(t *testing.T) {
	for _, before := range []time.Duration{0, 2 * time.Second} {
		t.Run(before.String(), func(t *testing.T) {
			runSim(t, func(w *simCluster) {
				log := new(logBuffer)
				w.log = slog.New(slog.NewTextHandler(log, nil))
				all := w.startReady(3)
				if before > 0 {
					for _, b := range all {
						w.net.Isolate(b.name)
					}
					time.Sleep(before)
				}
				log.take()
				var wg sync.WaitGroup
				for _, b := range all {
					wg.Go(b.stop)
				}
				wg.Wait()
				text := log.take()
				if strings.Contains(text, "level=WARN") || strings.Contains(text, "cannot join peer") || !strings.Contains(text, "shutting down") {
					t.Errorf("unexpected log output:\n%s", text)
				}
			})
		})
	}
}
