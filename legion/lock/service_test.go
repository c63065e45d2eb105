package lock

import (
	"testing"
	"time"

	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/internal/sys/clock"
	"github.com/cohortd/cohort/internal/testenv"
	"github.com/cohortd/cohort/legion"
)

func TestHoldHandoffFormatMatchesGolden(t *testing.T) {
	at := clock.Reading{Boot: 3, Mono: 4, Raw: 5}
	exit := lord.ExitReport{Reason: lord.ExitFinished, Code: 7, Killed: true, At: time.Unix(8, 0).UTC()}
	testenv.GoldenJSON(t, "state-lock-holds", map[string]*minHold{"job": {Client: 1, Epoch: 2, Since: at, For: 6, Exit: exit}})
	testenv.GoldenJSON(t, "state-lock-drain-wait", drainWait{Since: at, For: 6})
	testenv.GoldenJSON(t, "state-lock-activity", map[string]activity{"job": {Epoch: 1, Seq: 2, At: at, Alone: 6}})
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

func TestCheckMaxLeaseAcceptsDefaultLeaseToTenMinutes(t *testing.T) {
	for seconds, valid := range map[time.Duration]bool{0: true, 9: false, 10: true, 600: true, 601: false} {
		if err := CheckMaxLease(seconds*time.Second, time.Second); (err == nil) != valid {
			t.Errorf("%d s: error %v, want valid = %v", seconds, err, valid)
		}
	}
}
