package node

import (
	"log/slog"
	"strings"
	"sync"
	"testing"
	"time"
)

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
