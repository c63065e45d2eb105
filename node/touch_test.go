package node

import (
	"context"
	"log/slog"
	"sync"
	"testing"
	"time"

	"github.com/cohortd/cohort/daemons"
	"github.com/cohortd/cohort/internal/cachesvc"
	"github.com/cohortd/cohort/internal/touch"
)

// A file that is touched on one node has each node run its command once, also one that was cut off meanwhile.
func TestClusterTouchRunsOnceOnEveryNode(t *testing.T) {
	runSim(t, func(w *simCluster) {
		boxes := w.startReady(3)
		ran := make([]int, 3)
		var mu sync.Mutex
		ctx, cancel := context.WithCancel(w.t.Context())
		var components sync.WaitGroup
		for i, b := range boxes {
			run := func(context.Context, daemons.Job) daemons.Outcome {
				mu.Lock()
				defer mu.Unlock()
				ran[i]++
				return daemons.Outcome{Took: time.Millisecond}
			}
			cfg := touch.Config{Shared: []touch.File{{Path: "deploy", Command: "x"}}}
			s := touch.NewShared(cfg, run, cachesvc.NewTouchCounts(b.running().cache), "", slog.New(slog.DiscardHandler))
			components.Go(func() { s.Run(ctx, func() {}) }) //nolint:errcheck // nil
		}
		want := func(when string, want ...int) {
			w.t.Helper()
			time.Sleep(10 * time.Second)
			mu.Lock()
			defer mu.Unlock()
			for i, n := range ran {
				if n != want[i] {
					w.t.Errorf("%s the nodes ran it %v times, want %v", when, ran, want)
					return
				}
			}
		}
		touchOn := func(b *simMachine) {
			w.t.Helper()
			if err := b.running().touches.broadcastAction("deploy")(w.t.Context(), nil); err != nil {
				w.t.Error(err)
			}
		}
		want("before", 0, 0, 0)
		touchOn(boxes[0])
		want("after a touch", 1, 1, 1)
		w.net.Isolate(boxes[2].name)
		time.Sleep(5 * time.Second)
		touchOn(boxes[1])
		want("while one is cut off", 2, 2, 1)
		w.net.Heal()
		want("when it is back", 2, 2, 2)
		cancel()
		components.Wait()
	})
}
