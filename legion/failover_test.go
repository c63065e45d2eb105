package legion

import (
	"testing"
	"testing/synctest"
	"time"
)

func newThreeNodes(t *testing.T, change ...func(*Config)) (*testCluster, *testNode, *testNode, *testNode) {
	w := newTestCluster(t)
	return w, w.add(nodeA, 10, change...), w.add(nodeB, 20, change...), w.add(nodeC, 30, change...)
}

func TestHighestValorBecomesLord(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, _, _, c := newThreeNodes(t)
		w.wantLord(c, 3*time.Second)
		w.wantStableLord(c, time.Minute)
		if n := len(c.starter.started()); n != 1 {
			t.Errorf("%d lordships, want 1", n)
		}
	})
}

func TestKilledLordIsReplacedImmediately(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, _, b, c := newThreeNodes(t)
		w.wantLord(c, 3*time.Second)
		start := time.Now()
		w.set(func() { c.deathUndetected = true })
		c.kill()
		w.wantLord(b, time.Second)
		t.Logf("failover %v", time.Since(start))
		c.start()
		w.wantLord(c, 15*time.Second)
	})
}

func TestCrashedLordIsReplacedAfterLeaseExpiry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, _, b, c := newThreeNodes(t)
		w.wantLord(c, 3*time.Second)
		c.crash()
		w.wantLord(b, 7*time.Second)
	})
}

func TestStoppedLordHandsOver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, _, b, c := newThreeNodes(t)
		w.wantLord(c, 3*time.Second)
		c.stop()
		w.wantLord(b, time.Second)
	})
}
