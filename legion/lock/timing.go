package lock

import (
	"fmt"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/cachefsm/lord"
)

// CheckMaxLease validates the option lock-max-lease, which is 0 if it is not set.
func CheckMaxLease(maxLease, raftTimeout time.Duration) error {
	shortest := grantTiming(raftTimeout).Lease
	if maxLease != 0 && (maxLease < shortest || maxLease > lord.MaxLockLease) {
		return fmt.Errorf("lock-max-lease = %v: must be between the default lease of %v and %v", maxLease, shortest, lord.MaxLockLease)
	}
	return nil
}

// checkLease returns a BadRequest error unless a client may request the lease d. 0 selects the default.
func (g *Granter) checkLease(d time.Duration) error {
	switch {
	case d > g.longest.Lease:
		return api.Errorf(api.BadRequest, "a lease of %v exceeds lock-max-lease = %v; raise that option on all nodes, to at most %v",
			d, g.longest.Lease, lord.MaxLockLease)
	case d != 0 && d < g.timing.Lease:
		return api.Errorf(api.BadRequest, "a lease of %v is shorter than the minimum of %v", d, g.timing.Lease)
	}
	return nil
}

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
