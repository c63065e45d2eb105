package node

import (
	"flag"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cohortd/cohort/internal/bootstrap"
)

var quietFor = flag.Duration("quiet", 2*time.Minute, "virtual time of TestQuietClusterLogsNothing")

// An ini that was changed on one node alone is told of on all, once.
func TestClusterExpectMismatchIsLoggedOnce(t *testing.T) {
	runSim(t, func(w *simCluster) {
		log := new(logBuffer)
		w.log = slog.New(slog.NewTextHandler(log, nil))
		all := w.startReady(3, withDisk)
		all[1].cfg.Cluster.Expect = 5
		all[1].upgrade(200 * time.Millisecond)
		time.Sleep(bootstrap.ReloadGrace)
		if text := log.take(); strings.Contains(text, "cluster-expect") {
			t.Errorf("while others may still follow the nodes said\n%s", text)
		}
		time.Sleep(3 * bootstrap.ReloadGrace)
		text := log.take()
		for _, want := range []string{"other=n1 there=3 here=5", "other=n3 there=3 here=5", "other=n2 there=5 here=3", "nodes=3 here=5"} {
			if !strings.Contains(text, want) {
				t.Errorf("nobody said %q", want)
			}
		}
		if got := strings.Count(text, "cluster-expect"); got != 5 {
			t.Errorf("%d warnings, want one for each other node, and one for those that are missing\n%s", got, text)
		}
	})
}

// Where nothing is wrong nothing happens: no safeguard fires, nobody is elected, and the log is silent.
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
			t.Errorf("the nodes said\n%s", text)
		}
	})
}

// A cluster that is stopped as a whole does not complain that the others have gone: neither when they go with it, nor when they
// went just before.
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
				if strings.Contains(text, "level=WARN") || strings.Contains(text, "not joined") || !strings.Contains(text, "why=stopping") {
					t.Errorf("the nodes said\n%s", text)
				}
			})
		})
	}
}
