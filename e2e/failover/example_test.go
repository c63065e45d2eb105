//go:build integration

package failover

import (
	"testing"

	"github.com/cohortd/cohort/e2e/internal/harness"
)

func TestDaemonMovesWhenLordStops(t *testing.T) {
	t.Parallel()
	c := harness.NewCluster(t, 3, "[cohort]\nlegion = web 100\nlegion-attach-daemon = web sleep 3600\n", nil)
	c.StartHealthy()
	defer c.WatchEpochOverlap()()

	old := c.WaitLord()
	old.Stop()
	harness.WaitUntil(t, "the daemon runs on another node", func() bool {
		running := c.Daemons()
		return len(running) == 1 && running[0].Node != old.Name
	})
}
