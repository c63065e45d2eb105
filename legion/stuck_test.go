package legion

import (
	"testing"
	"time"

	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/internal/sys/clock"
)

// stopOnItsOwn makes the lord n begin a planned stop without a Handover, as a reload does.
func (n *testNode) stopOnItsOwn() {
	l := n.legion
	l.post(func(clock.Reading) {
		l.executeActions(l.run.holder.StopGracefully(lord.Planned, detailReconfigured, nil))
	})
}

func TestOwnStopOfStuckDaemonFailsOver(t *testing.T) {
	bubble(t, func(t *testing.T) {
		w := newTestCluster(t)
		w.add(nodeA, 10)
		b := w.add(nodeB, 20)
		c := w.add(nodeC, 30)
		w.wantLord(c, 3*time.Second)
		time.Sleep(time.Second)

		setStuck := func(on bool) { c.starter.set(func() { c.starter.paused = on }) } // the workload does not go down
		setStuck(true)
		defer setStuck(false)
		c.stopOnItsOwn()
		w.wantLord(b, c.cfg.WithDefaults().Timing.StopGrace+30*time.Second)

		w.inject(lord.ClearStanding("blue", ""))
		w.wantStableLord(b, time.Minute)

		setStuck(false)
		w.wantLord(c, 30*time.Second)
	})
}

func TestOwnStopGetsReservedUnlordTime(t *testing.T) {
	bubble(t, func(t *testing.T) {
		_, b, c := newNodesWithUnlordHook(t, false)
		c.starter.set(func() { c.starter.unlordTakes = 2 * time.Minute })
		defer c.starter.set(func() { c.starter.unlordTakes = 0 })
		epoch := c.legion.View().Epoch
		c.stopOnItsOwn()

		cfg := c.cfg.WithDefaults()
		time.Sleep(cfg.Timing.StopGrace + cfg.HookTimeout)
		if b.legion.View().Epoch != epoch || c.isStuck() {
			t.Error("the holder gave up during its unlord hook")
		}

		time.Sleep(30 * time.Second)
		if b.legion.View().Epoch == epoch {
			t.Error("the holder has kept the lease after the timeout of its unlord hook")
		}
	})
}

func TestBlockedStopIsNeverGivenUp(t *testing.T) {
	for name, delay := range map[string]func(c *testNode){
		"failing hook": func(c *testNode) { c.failUnlord(true) },
		"slow stop":    func(c *testNode) { c.starter.set(func() { c.starter.unlordTakes = time.Hour }) },
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				w, _, c := newNodesWithUnlordHook(t, true)
				delay(c)
				c.stopOnItsOwn()

				time.Sleep(time.Second)
				w.wantNoLord(2*time.Minute, w.list()...)
				if c.isStuck() {
					t.Error("the blocking holder counts as stuck")
				}
				c.starter.set(func() { c.starter.unlordTakes = 0 })
			})
		})
	}
}

func (n *testNode) isStuck() bool {
	self, _ := n.legion.View().Member(n.id)
	return self.Stuck
}
