//go:build simulation

package node

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cohortd/cohort/cachefsm"
	"github.com/cohortd/cohort/legion/lock"
)

// diverge gives n1 and n2 different entries with equal indexes and terms, in both groups, which raft cannot tell apart.
// n3 takes part in both histories, because its disk is rolled back in between. It has exited when diverge returns.
func (c *simCluster) diverge(n1, n2, n3 *simMachine) {
	c.t.Helper()
	n2.kill()
	c.acknowledgeWrite(n3)
	time.Sleep(5 * time.Second)
	image := n3.imageDisk()

	for name, group := range map[string]func(*Node) *cachefsm.Group{
		"control": func(n *Node) *cachefsm.Group { return n.control }, "cache": func(n *Node) *cachefsm.Group { return n.cache },
	} {
		ctx, cancel := context.WithTimeout(c.t.Context(), time.Second)
		defer cancel()
		if err := group(c.leader(name).running()).TransferTo(ctx, "", "test"); err != nil { // starts the term that is used twice
			c.t.Fatal(err)
		}
	}

	c.acknowledgeWrite(n3)
	if err := n3.running().legionAdmin().StepDown(c.t.Context(), "blue", n1.name); err != nil {
		c.t.Fatal(err)
	}
	c.wantLord(10*time.Second, n1)

	time.Sleep(11 * time.Second) // until n1 has saved what n3 acknowledged
	witness, control := n1.imageDisk(), n1.running().control.LastApplied()
	inParallel([]*simMachine{n1, n3}, (*simMachine).stop)
	n1.restoreDisk(witness)
	n3.restoreDisk(image)
	c.forgetEpochs()

	n2.start()
	n3.start()
	c.acknowledgeWrite(n3)
	for range 50 {
		c.mustInc(n2, "n")
	}

	c.eventually(time.Minute, "the new log is longer", func() bool { return n2.running().control.LastApplied() > control+5 })
	n1.start()
	n3.wantRebuildExit(5 * time.Second)
}

func TestNoLeaseIsGrantedUntilMajorityAgreesAfterRollback(t *testing.T) {
	withDiskCluster(t, func(w *simCluster, all []*simMachine, _ *errorLog) {
		n1, n2, n3 := all[0], all[1], all[2]
		w.diverge(n1, n2, n3)
		wantProblem := func() {
			w.t.Helper()
			w.eventually(10*time.Second, "both nodes list which nodes agree", func() bool {
				return !slices.ContainsFunc(all[:2], func(b *simMachine) bool {
					p := b.problemOfKind("rollback-unresolved")
					return p.Node != "n3" || !strings.Contains(p.Cause, "[n1] [n2]")
				})
			})
		}

		w.wantNoLord(15*time.Second, n1, n2)
		wantProblem()
		if p := n1.problemOfKind("state-differs"); strings.Contains(p.Remedy, "memory") {
			w.t.Errorf("problem %+v blames the hardware", p)
		}

		// n3 is gone, so only the data directories still know of the rollback.
		inParallel(all[:2], (*simMachine).stop)
		for _, b := range all {
			withLongLeases(b)
		}

		n1.start()
		n2.start()
		users := &lockUsers{w: w, name: "job"}
		users.start(n1, "a", briefly, lock.Options{})
		users.start(n2, "b", briefly, lock.Options{})

		wantProblem()
		n1.upgrade(0)
		w.wantNoLord(15*time.Second, n1, n2)
		users.wantOrder(0, "")
		w.forgetEpochs()

		// Each group has another leader, so the new node agrees with another node in each. They must not both exit.
		for group, to := range map[string]*simMachine{"control": n1, "cache": n2} {
			n := w.leader(group).running()
			if err := map[string]*cachefsm.Group{"control": n.control, "cache": n.cache}[group].TransferTo(w.t.Context(), to.id, "test"); err != nil {
				w.t.Fatal(err)
			}
		}

		n3.rebuild()
		if exit := n2.wantRebuildExit(30 * time.Second); !strings.Contains(exit.Cause, "rolled back") {
			w.t.Errorf("n2 exited because %s, want the rollback as the cause", exit.Cause)
		}

		exited := time.Now()
		w.wantNoLord(3*time.Second, n1, n3)
		w.eventually(20*time.Second, "n1 names the cause", func() bool { return strings.Contains(n1.problemOfKind("state-differs").Cause, "rolled back") })
		w.wantNoLord(longLease-time.Since(exited), n1, n3) // a lease that only n2 knew of may still be valid
		users.wantOrder(0, "")
		w.wantLord(30*time.Second, n3)
		w.eventually(10*time.Second, "the problem clears", func() bool { return n1.problemOfKind("rollback-unresolved").Kind == "" })
		if n1.hasExited() {
			w.t.Errorf("n1 exited too: %v", n1.err)
		}
	})
}

// The usual case: the rollback is detected before the node votes, so the other replicas agree.
func TestLeasesResumeAtOnceIfReplicasAgreeAfterRollback(t *testing.T) {
	withDiskCluster(t, func(w *simCluster, all []*simMachine, errs *errorLog) {
		n2, n3 := all[1], all[2]
		image := n3.imageDisk()
		w.acknowledgeWrite(n3)
		n3.stop()
		w.wantLord(10*time.Second, n2)

		n3.restoreDisk(image)
		n3.start()
		n3.wantRebuildExit(5 * time.Second)
		errs.want(w.t, "granting no leases")
		w.wantStableLord(2*time.Second, n2)
		if p := n2.problemOfKind("rollback-unresolved"); p.Kind != "" {
			w.t.Errorf("problem %+v, want none", p)
		}
		if err := n2.running().legionAdmin().StepDown(w.t.Context(), "blue", "n1"); err != nil {
			w.t.Fatal(err)
		}
		w.wantLord(time.Second, all[0])
	})
}

// A node takes a while to shut down. Meanwhile it must not form a majority with the node that it has misled.
func TestRolledBackNodeReportsNoDigests(t *testing.T) {
	withDiskCluster(t, func(w *simCluster, all []*simMachine, _ *errorLog) {
		n := all[2].running()
		n.recordRollback(cachefsm.Rollback{Name: all[2].name, Incarnation: n.id.Incarnation()})
		time.Sleep(4 * time.Second)
		if own, other := n.control.Digests(), all[0].running().control.Digests(); len(own) > 0 || len(other) == 0 {
			w.t.Errorf("the node has %d digests and its peer %d, want only the peer to have any", len(own), len(other))
		}
	})
}
