package node

import (
	"context"
	"log/slog"
	"sync"
	"testing"
	"time"

	"github.com/cohortd/cohort/daemons"
	"github.com/cohortd/cohort/internal/cache/cachesvc"
	"github.com/cohortd/cohort/internal/jobs/touch"
)

// Touching a file on one node runs the command once on every node, including one that was partitioned at the time.
func TestClusterTouchRunsOnceOnEveryNode(t *testing.T) {
	runSim(t, func(w *simCluster) {
		machines := w.startReady(3)
		ran := make([]int, 3)
		var mu sync.Mutex
		ctx, cancel := context.WithCancel(w.t.Context())
		var components sync.WaitGroup

		for i, b := range machines {
			run := func(context.Context, daemons.Job) daemons.JobResult {
				mu.Lock()
				defer mu.Unlock()
				ran[i]++
				return daemons.JobResult{Duration: time.Millisecond}
			}

			cfg := touch.Config{Shared: []touch.File{{Path: "deploy", Command: "x"}}}
			s := touch.NewClusterRunner(cfg, touch.Executor{Run: run}, cachesvc.NewTouchCounts(b.running().cache), "", slog.New(slog.DiscardHandler))
			components.Go(func() { s.Run(ctx, func() {}) }) // always nil
		}

		want := func(when string, want ...int) {
			w.t.Helper()
			time.Sleep(10 * time.Second)
			mu.Lock()
			defer mu.Unlock()

			for i, n := range ran {
				if n != want[i] {
					w.t.Errorf("%s the command ran %v times, want %v", when, ran, want)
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
		touchOn(machines[0])
		want("after a touch", 1, 1, 1)
		w.net.Isolate(machines[2].name)
		time.Sleep(5 * time.Second)
		touchOn(machines[1])

		want("during a partition", 2, 2, 1)
		w.net.Heal()
		want("after the partition", 2, 2, 2)
		cancel()
		components.Wait()
	})
}
