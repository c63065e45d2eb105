package node

import (
	"slices"
	"testing"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/health/clusterhealth"
)

// stepWall changes the wall clock of the machine by d.
func (b *simMachine) stepWall(d time.Duration) { b.wall.Add(int64(d)) }

// addClient creates and starts a machine that never votes, and waits until it has joined.
func (w *simCluster) addClient(options ...machineOption) *simMachine {
	w.t.Helper()
	b := w.add(len(w.all())+1, options...)
	b.cfg.Cluster.Client = true
	b.cfg.Legions = nil
	b.start()
	w.eventually(20*time.Second, b.name+" has joined", func() bool { return b.running().cache.Leader() != "" })
	return b
}

func isClockSkew(p api.Problem) bool { return p.Kind == string(clusterhealth.ClockSkew) }

func TestClockSkewNamesTheNodeAndTheDifference(t *testing.T) {
	runSim(t, func(w *simCluster) {
		lord := w.startReady(3)[2]
		client := w.addClient()
		for _, c := range []struct {
			node  *simMachine
			step  time.Duration
			cause string
		}{
			{lord, -3 * time.Hour, "the clock of n3 is 3h0m0s behind the median of the voters"},
			{client, 6 * time.Second, "the clock of n4 is 6s ahead of the median of the voters"},
		} {
			c.node.stepWall(c.step)
			time.Sleep(3 * time.Second)
			for _, b := range w.all() {
				h := b.running().Status().Health
				if h.State != api.Degraded || h.FailureTolerance != 1 || len(h.Problems) != 1 {
					w.t.Fatalf("%s reports %+v, want one problem and an unchanged tolerance", b.name, h)
				}
				if p := h.Problems[0]; !isClockSkew(p) || p.Node != c.node.name || p.Cause != c.cause || p.Remedy == "" {
					w.t.Errorf("%s reports %+v, want the cause %q", b.name, p, c.cause)
				}
			}

			c.node.stepWall(-c.step)
			w.awaitHealthy(1)
		}
	})
}

func TestClockSkewIsNotReportedForPausedSlowOrSlightlyWrongNode(t *testing.T) {
	runSim(t, func(w *simCluster) {
		all := w.startReady(3)
		wantNoSkew := func(during time.Duration) {
			w.t.Helper()
			for until := time.Now().Add(during); time.Now().Before(until); time.Sleep(100 * time.Millisecond) {
				for _, b := range all {
					if b.responsive() != nil && slices.ContainsFunc(b.clusterHealth().Problems, isClockSkew) {
						w.t.Fatalf("at %v: %s reports %+v", w.now(), b.name, b.clusterHealth().Problems)
					}
				}
			}
		}

		all[1].stepWall(4 * time.Second)
		wantNoSkew(3 * time.Second)

		all[0].pause()
		wantNoSkew(15 * time.Second)
		all[0].resume()
		wantNoSkew(5 * time.Second)

		w.net.Delay(7*time.Second, 0)
		wantNoSkew(9 * time.Second)
		w.net.Delay(time.Millisecond, 0)
		wantNoSkew(10 * time.Second)
	})
}
