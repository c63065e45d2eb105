package lease

import (
	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/internal/sys/clock"
)

// OnOrphansLeft is like OnWorkloadStopping, for a guardian that ends the epoch because a crashed daemon has left orphans.
// That guardian is healthy, so the renewals continue, and the other programs get their stop grace.
func (h *Holder) OnOrphansLeft(now clock.Reading, epoch uint64) []Action {
	out := h.CheckDeadlines(now, nil)
	if epoch != h.epoch || h.phase != Lord {
		return out
	}
	return h.StopGracefully(lord.Lost, DetailGuardianExit, out)
}
