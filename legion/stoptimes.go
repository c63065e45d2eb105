package legion

import (
	"time"

	"github.com/cohortd/cohort/cachefsm/lord"
)

// maxStopTime is the longest stop-grace or cleanup time that the state machine accepts in a grant.
const maxStopTime = time.Hour

// StopTimes holds the settings of the lease timing that depend on what a member runs as lord. Members announce them, because
// the granter may be a witness, whose configuration has neither the programs nor their settings.
type StopTimes struct {
	StopGrace time.Duration
	Cleanup   time.Duration
}

// timingFor returns t, with stop times that are long enough for each of the members.
func timingFor(t lord.LeaseTiming, members ...Member) lord.LeaseTiming {
	for _, m := range members {
		t.StopGrace = max(t.StopGrace, m.StopTimes.StopGrace)
		t.Cleanup = max(t.Cleanup, m.StopTimes.Cleanup)
	}
	return t
}
