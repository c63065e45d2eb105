package processes

import (
	"github.com/cohortd/cohort/daemons/deadline"
	"github.com/cohortd/cohort/legion"
)

var _ legion.OrphanWorkload = guardianWorkload{}

// LeftOrphans implements legion.OrphanWorkload.
func (w guardianWorkload) LeftOrphans() bool { return w.Reason() == deadline.Orphans.String() }
