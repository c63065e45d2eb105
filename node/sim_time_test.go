// Simulation harness: dates, time bounds, and the flags that set the length of a test.

package node

import (
	"flag"
	"time"

	"github.com/cohortd/cohort/cachefsm/lord"
)

const (
	oneDay = 24 * time.Hour
	// trueDate is how far correct clocks are from virtual time, so that a test fails if a quota reads time.Now.
	trueDate = 100*oneDay + 12*time.Hour
)

var flapFor = flag.Duration("flap", 84*time.Second, "virtual time for which the link of TestFlappingLinkCausesAtMostThreeLordChanges flaps")

const electionBound = 3 * defaultControlTimeout

// failoverBound is the maximum time until another node is lord after the lord has become unreachable.
func failoverBound() time.Duration { return lord.Defaults().ExpiryWait() + electionBound + time.Second }

var quietFor = flag.Duration("quiet", 2*time.Minute, "virtual time of TestQuietClusterLogsNothing")

// today is an arbitrary recent time. The synctest clock starts before the first era.
var today = time.Date(2026, 11, 23, 3, 0, 0, 0, time.UTC)

// leaseWait outlasts the time in which a restored or restarted node would grant its first lease and lock.
const leaseWait = 12 * time.Second
