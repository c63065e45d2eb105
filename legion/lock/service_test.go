package lock

import (
	"testing"
	"time"

	"github.com/cohortd/cohort/internal/sys/clock"
	"github.com/cohortd/cohort/internal/testenv"
	"github.com/cohortd/cohort/legion"
)

func TestHoldHandoffFormatMatchesGolden(t *testing.T) {
	testenv.GoldenJSON(t, "state-lock-holds", map[string]*minHold{"job": {Client: 1, Epoch: 2, Since: clock.Reading{Boot: 3, Mono: 4, Raw: 5}, For: 6}})
}

func TestGrantTimingSuitsRaftTimeout(t *testing.T) {
	for _, timeout := range []time.Duration{100 * time.Millisecond, 500 * time.Millisecond, time.Second, 5 * time.Second} {
		cfg := legion.Default()
		cfg.Name, cfg.Timing = "job", grantTiming(timeout)
		if err := cfg.Check(legion.RaftTimeouts{Heartbeat: timeout, Election: timeout, LeaderLease: timeout}); err != nil {
			t.Errorf("raft timeout %v: %v", timeout, err)
		}
	}
}
