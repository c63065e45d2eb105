package node

import (
	"fmt"
	"testing"
	"time"

	"github.com/cohortd/cohort/internal/config"
)

// wantIdleWrites fails if any machine syncs more than limit times in six idle seconds.
func (c *simCluster) wantIdleWrites(limit int) {
	c.t.Helper()
	takeCount := func(b *simMachine) (n int) {
		b.disk.mu.Lock()
		defer b.disk.mu.Unlock()
		n, b.disk.writes = b.disk.writes, 0
		return n
	}

	time.Sleep(3 * time.Second) // for the events of the last election
	for _, b := range c.all() {
		takeCount(b)
	}
	time.Sleep(6 * time.Second)

	for _, b := range c.all() {
		if n := takeCount(b); n == 0 || n > limit {
			c.t.Errorf("%s synced %d writes in 6 s, want 1 to %d", b.name, n, limit)
		}
	}
}

// Six seconds contain 12 renewals, or 13 with one at each end, and two disk probes of the cache group.
const idleRenewals, idleProbes = 13, 2

func TestIdleNodeWritesOnlyRenewalsAndProbes(t *testing.T) {
	runSim(t, func(w *simCluster) {
		w.startReady(3)
		w.wantIdleWrites(idleRenewals + idleProbes)
	})
}

func TestRenewalsOfOneLordShareLogEntries(t *testing.T) {
	runSim(t, func(w *simCluster) {
		w.rules = func(c *config.Config) {
			for i := range 4 { // n3 takes the leases over at different times
				l := c.Legions[0]
				l.Name, l.PreemptDelay = fmt.Sprint("green", i), time.Second+time.Duration(i)*100*time.Millisecond
				c.Legions = append(c.Legions, l)
			}
		}

		w.expect = 2
		w.startReady(2)
		n3 := w.add(3)
		n3.start()
		w.eventually(20*time.Second, "n3 holds every lease", func() bool {
			for _, l := range n3.cfg.Legions {
				if n3.running().leases.State(l.Name).Holder != n3.id {
					return false
				}
			}
			return w.voters(w.all()...) == 3
		})

		// The first renewal may be sent before the others are queued.
		w.wantIdleWrites(2*idleRenewals + idleProbes)
	})
}
