package legion

import (
	"testing"
	"testing/synctest"
	"time"
)

// orphansMarker in the outcome of a fakeWorkload makes it report orphans.
const orphansMarker = "orphans"

// orphanWaitTime is how long a fakeWorkload has waited for its orphans.
const orphanWaitTime = 90 * time.Second

func (w *fakeWorkload) WaitedForOrphans() (time.Time, bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return time.Now().Add(-orphanWaitTime), w.outcome.Failure == orphansMarker
}

// crashWithOrphans makes the guardian of n begin a graceful stop by itself, and returns once its daemons have exited.
func crashWithOrphans(n *testNode) *fakeWorkload {
	n.starter.mu.Lock()
	w := n.starter.workloads[len(n.starter.workloads)-1]
	n.starter.mu.Unlock()

	w.mu.Lock()
	w.outcome.Failure = orphansMarker
	w.term = true
	w.mu.Unlock()

	w.endedOnce.Do(func() { close(w.ended) })
	<-w.down
	return w
}

func TestOtherDaemonsKeepStopGraceWhenOrphansEndEpoch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, _, _, c := newThreeNodes(t, func(cfg *Config) { cfg.Timing.StopGrace = 30 * time.Second })
		c.starter.set(func() { c.starter.exitDelays = []time.Duration{20 * time.Second} })
		w.wantLord(c, 3*time.Second)
		time.Sleep(time.Second)

		workload := crashWithOrphans(c)
		c.starter.set(func() { c.starter.exitDelays = nil })

		if workload.killed {
			t.Error("the daemon was killed within its stop grace")
		}
		w.wantLord(c, time.Second)
	})
}

func TestOnlyShortEpochsWithOrphansAreCrashLoop(t *testing.T) {
	for name, tt := range map[string]struct {
		uptime    time.Duration
		wantMoved bool
	}{
		"short":  {time.Second, true},
		"stable": {stableEpoch, false},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w, _, b, c := newThreeNodes(t)
				for range crashLoopEpochs {
					w.wantLord(c, 3*time.Second)
					w.wantStableLord(c, tt.uptime+orphanWaitTime)
					crashWithOrphans(c)
				}

				next := c
				if tt.wantMoved {
					next = b
				}
				w.wantLord(next, 2*time.Second)
				w.wantStableLord(next, 5*time.Second)

				if self, _ := c.legion.View().Member(c.id); self.HeldDown != tt.wantMoved || self.Suspended {
					t.Errorf("held down: %t, suspended: %t; want %t and false", self.HeldDown, self.Suspended, tt.wantMoved)
				}
			})
		})
	}
}

func TestLordWithoutSuccessorKeepsLegionAfterCrashLoopWithOrphans(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, _, _, c := newThreeNodes(t, func(cfg *Config) { cfg.NoFailover = true })
		for range crashLoopEpochs {
			w.wantLord(c, 3*time.Second)
			w.wantStableLord(c, time.Second)
			crashWithOrphans(c)
		}

		w.wantLord(c, time.Second)
		w.wantStableLord(c, time.Second)
		if got := c.legion.View().Unhealthy(); got != crashLoopFailure {
			t.Errorf("Unhealthy() = %q, want %q", got, crashLoopFailure)
		}

		w.wantStableLord(c, stableEpoch)
		if got := c.legion.View().Unhealthy(); got != "" {
			t.Errorf("Unhealthy() = %q after a stable epoch, want none", got)
		}
	})
}
