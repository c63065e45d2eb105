package node

import (
	"testing"
	"time"
)

// wantCluster checks that the machines are the voters of one cluster, report the given lord, and share a counter.
func (c *simCluster) wantCluster(lord *simMachine, all ...*simMachine) {
	c.t.Helper()
	c.eventually(10*time.Second, "all nodes are in one cluster and report the same lord", func() bool {
		for _, b := range all {
			n := b.running()
			id := n.control.ClusterID()
			if id == "" || id != all[0].running().control.ClusterID() || n.cluster.Self().Meta.ClusterID != id || b.blue().View().Lord != lord.id {
				return false
			}
		}
		return c.voters(all...) == len(all)
	})

	before := c.count(all[0], "together")
	for range 5 {
		for _, b := range all {
			c.mustInc(b, "together")
		}
	}

	for _, b := range all {
		if got, want := c.count(b, "together"), before+int64(5*len(all)); got != want {
			c.t.Errorf("%s counts %d, want %d", b.name, got, want)
		}
	}
}

func TestBootstrapFormsOneClusterAndElectsHighestValor(t *testing.T) {
	for name, n := range map[string]int{"three": 3, "five": 5} {
		t.Run(name, func(t *testing.T) {
			runSim(t, func(w *simCluster) {
				w.expect = n
				all := w.startReady(n)
				if took := w.now(); took > 10*time.Second {
					w.t.Errorf("ready after %v, want 10s at most", took)
				}
				w.wantCluster(all[n-1], all...)
				w.wantStableLord(20*time.Second, all[n-1])
			})
		})
	}
}

func TestNodesStartedAMinuteApartFormOneCluster(t *testing.T) {
	runSim(t, func(w *simCluster) {
		for i := range 3 {
			w.add(i + 1)
		}
		for _, b := range w.all() {
			time.Sleep(time.Minute)
			b.start()
		}
		w.wantLord(20*time.Second, w.machine(3))
		w.wantCluster(w.machine(3), w.all()...)
	})
}

func TestLateNodeJoinsExistingCluster(t *testing.T) {
	runSim(t, func(w *simCluster) {
		all := w.startReady(3)
		w.mustInc(all[0], "early")
		time.Sleep(30 * time.Second)
		late := w.add(4)
		late.start()
		w.wantLord(20*time.Second, late)
		w.wantCluster(late, w.all()...)
		if got := w.count(late, "early"); got != 1 {
			w.t.Errorf("the late node counts %d, want 1", got)
		}
	})
}

func TestNoBootstrapBelowClusterExpect(t *testing.T) {
	runSim(t, func(w *simCluster) {
		all := w.start(2)
		w.wantNoLord(time.Minute, all...)
		for _, b := range all {
			n := b.running()
			if !n.bootstrap.IsNew() || n.control.ClusterID() != "" || n.control.Leader() != "" || n.cache.Leader() != "" {
				w.t.Errorf("%s is in a cluster although one node is missing\n%s", b.name, w.state())
			}
			w.wantNoWrite(b)
		}
	})
}
