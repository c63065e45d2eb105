package cachefsm

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cohortd/cohort/cachefsm/cache"
)

// writeAtRate writes pages of the given size, one per entry, at rate bytes per second.
func (c *boundedCluster) writeAtRate(rate, pageSize int, duration time.Duration) {
	tick := time.NewTicker(time.Second * time.Duration(pageSize) / time.Duration(rate))
	defer tick.Stop()
	page := make([]byte, pageSize)
	for start := time.Now(); time.Since(start) < duration; <-tick.C {
		c.do(c.lead.id, cache.Update("c", fmt.Sprint(c.written%4), page, 0))
		c.written++
	}
}

func TestDistantFollowerKeepsUp(t *testing.T) {
	const rate = 9_000_000
	for name, tt := range map[string]struct {
		pageSize int
		client   bool
	}{
		"small pages":  {30_000, false},
		"medium pages": {100_000, false},
		"large pages":  {1_000_000, false},
		"client":       {100_000, true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := startBoundedCluster(t, CacheLogBudget)
				distant := c.follower().id
				if tt.client {
					distant = "client"
					c.addNonvoter(distant, clientAddress)
					c.waitSameIndex()
				}
				c.w.setDistance(distant, 150*time.Millisecond)
				c.w.setBandwidth(distant, 4*rate)

				c.writeAtRate(rate, tt.pageSize, 6*time.Second)
				lag := c.lead.g.raft.LastIndex() - c.nodes[distant].g.raft.LastIndex()
				if bytes := int(lag) * tt.pageSize; bytes > rate*3/4 {
					t.Errorf("the follower lacks %d bytes, want less than the writes of 0.75 s", bytes)
				}
				if n := c.installed.Load(); n > 0 {
					t.Errorf("the follower was sent %d snapshots", n)
				}
			})
		})
	}
}

func TestFollowerCatchesUpAfterItsLinkHasBecomeSlow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startBoundedCluster(t, 1<<30)
		voter := c.follower().id
		c.w.isolate(voter)
		c.writePages(40, 500_000)
		time.Sleep(5 * time.Second)
		c.w.heal()
		c.expectCatchUp(5*time.Second, voter)

		// The parts have grown, but only 1.6 MB now arrive within the RPC timeout.
		c.w.setBandwidth(voter, 400_000)
		c.writePages(20, 500_000)
		c.expectCatchUp(35*time.Second, voter)
	})
}
