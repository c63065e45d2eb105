package legion

import (
	"errors"
	"testing"
	"time"

	"github.com/cohortd/cohort/cachefsm/lord"
)

// newNodesWithUnlordHook returns a cluster whose lord c has an unlord hook. The other nodes, and so the granter, have none.
func newNodesWithUnlordHook(t *testing.T, block bool) (w *testCluster, b, c *testNode) {
	w = newTestCluster(t)
	cleanup := func(c *Config) { c.Timing.Cleanup = 10 * time.Second }
	w.add(nodeA, 10, cleanup)
	b = w.add(nodeB, 20, cleanup)
	c = w.add(nodeC, 30, cleanup, func(c *Config) { c.Unlord, c.BlockOnStopFailure = []string{"umount"}, block })
	w.wantLord(c, 3*time.Second)
	return w, b, c
}

func (n *testNode) failUnlord(on bool) {
	n.starter.set(func() { n.starter.unlordHookFails, n.starter.retries = on, true })
}

func wantUnlordFailures(t *testing.T, w *testCluster, want int) {
	t.Helper()
	time.Sleep(time.Second)
	for _, n := range w.list() {
		if got := n.legion.View().UnlordFailures; !n.isDead() && len(got) != want {
			t.Errorf("%s shows the unlord failures %v, want %d", n.id[:1], got, want)
		}
	}
}

func TestHandoverWaitsForSlowUnlordHook(t *testing.T) {
	for name, stop := range map[string]func(c *testNode){"drain": func(c *testNode) { c.legion.Drain(true) }, "shutdown": func(c *testNode) { c.cancel() }} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				w, b, c := newNodesWithUnlordHook(t, false)
				c.starter.set(func() { c.starter.unlordTakes = 29 * time.Second })
				stop(c)
				time.Sleep(28 * time.Second)
				if s := b.fsm.State("blue"); s.Holder != c.id || s.Phase != lord.Releasing {
					t.Errorf("during the hook the lease is %v by %s, want releasing by c", s.Phase, s.Holder)
				}
				w.wantLord(b, 2*time.Second)
			})
		})
	}
}

func TestHandoverIsRevokedAfterReservedUnlordTime(t *testing.T) {
	bubble(t, func(t *testing.T) {
		w, b, c := newNodesWithUnlordHook(t, false)
		c.starter.set(func() { c.starter.unlordTakes = 2 * time.Minute })
		c.legion.Drain(true)
		w.wantLord(b, c.cfg.LongestStop())
	})
}

func TestFailedUnlordHookIsReportedUntilCleared(t *testing.T) {
	bubble(t, func(t *testing.T) {
		w, b, c := newNodesWithUnlordHook(t, false)
		c.failUnlord(true)
		c.legion.Drain(true)
		wantUnlordFailures(t, w, 1)
		w.wantNoLord(13*time.Second, w.list()...)
		w.wantLord(b, 4*time.Second)

		c.failUnlord(false)
		c.legion.Drain(false)
		w.wantLord(c, 20*time.Second) // the node stays eligible
		wantUnlordFailures(t, w, 1)
		w.inject(lord.ClearStanding("blue", ""))
		wantUnlordFailures(t, w, 0)
	})
}

func TestBlockKeepsLeaseWhileUnlordHookFails(t *testing.T) {
	for name, tt := range map[string]struct {
		end      func(w *testCluster, c *testNode)
		within   time.Duration
		failures int
	}{
		"retry succeeds": {func(_ *testCluster, c *testNode) { c.failUnlord(false) }, 2 * time.Second, 0},
		"clear":          {func(w *testCluster, _ *testNode) { w.inject(lord.ClearStanding("blue", "")) }, time.Second, 0},
		"shutdown":       {func(_ *testCluster, c *testNode) { c.stop() }, 4 * time.Second, 1},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				w, b, c := newNodesWithUnlordHook(t, true)
				c.failUnlord(true)
				c.legion.Drain(true)
				if err := c.legion.WaitUntilNotLord(t.Context()); !errors.Is(err, ErrBlocked) {
					t.Errorf("waiting for the drain returned %v, want ErrBlocked", err)
				}
				w.wantNoLord(time.Minute, w.list()...)
				wantUnlordFailures(t, w, 1)

				tt.end(w, c)
				w.wantLord(b, tt.within)
				wantUnlordFailures(t, w, tt.failures)
			})
		})
	}
}

func TestBlockAlsoAppliesWhenGuardianStopsByItself(t *testing.T) {
	bubble(t, func(t *testing.T) {
		w, _, c := newNodesWithUnlordHook(t, true)
		c.failUnlord(true)
		workload := c.starter.started()[0]
		workload.endedOnce.Do(func() { close(workload.ended) }) // as after a failed lord hook
		wantUnlordFailures(t, w, 1)
		w.wantNoLord(time.Minute, w.list()...)
	})
}

func TestNewEraWaitsForCleanupTime(t *testing.T) {
	bubble(t, func(t *testing.T) {
		w, _, c := newNodesWithUnlordHook(t, false)
		w.inject(lord.NewEra(1234))
		time.Sleep(100 * time.Millisecond)
		w.wantNoLord(15*time.Second, w.list()...)
		w.wantLord(c, 2*time.Second)
	})
}
