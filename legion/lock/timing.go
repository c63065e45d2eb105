package lock

import (
	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/cachefsm/lord"
)

// encodeTiming returns the timing parameters of a grant that its holder needs (R4).
func encodeTiming(n lord.LeaseTiming) api.LockTiming {
	return api.LockTiming{
		Lease:      n.Lease,
		Renew:      n.Renew,
		Retry:      n.Retry,
		Soft:       n.Soft,
		Kill:       n.Kill,
		CrashGrace: n.Grace,
		StopGrace:  n.StopGrace,
	}
}

// decodeTiming is the inverse of encodeTiming. The parameters that only the granter uses are zero.
func decodeTiming(n api.LockTiming) lord.LeaseTiming {
	return lord.LeaseTiming{
		Lease:     n.Lease,
		Renew:     n.Renew,
		Retry:     n.Retry,
		Soft:      n.Soft,
		Kill:      n.Kill,
		Grace:     n.CrashGrace,
		StopGrace: n.StopGrace,
	}
}
