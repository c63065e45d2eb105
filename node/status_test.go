package node

import (
	"testing"
	"time"
)

// A node that restarts alone still reports its cluster ID, and lists the peers that it cannot join.
func TestStatusOfSoleRestartedNodeListsJoinFailures(t *testing.T) {
	runSim(t, func(w *simCluster) {
		all := w.startReady(3, withDisk)
		id := ""
		w.eventually(10*time.Second, "n1 knows its cluster ID", func() bool {
			id = all[0].running().id.Cluster()
			return id != ""
		})
		inParallel(all, (*simMachine).kill)
		inParallel(all, func(b *simMachine) { <-b.done })
		all[0].start()
		w.eventually(20*time.Second, "n1 reports two join failures", func() bool { return len(all[0].running().Status().JoinFailures) == 2 })
		s := all[0].running().Status()
		if s.Cluster != id || s.BootstrapStatus != "" || s.RaftGroups[0].Leader != "" {
			t.Errorf("Status = %+v, want cluster %s without a leader", s, id)
		}
	})
}

// Without a quorum, the expiry of a dead lord's lease cannot be committed. The status must still show no lord.
func TestStatusShowsNoLordAfterQuorumLoss(t *testing.T) {
	runSim(t, func(w *simCluster) {
		all := w.startReady(3)
		n := all[0].running()
		if s := n.Status().Legions[0]; s.Lord != "n3" {
			t.Errorf("%+v, want n3 as lord", s)
		}
		inParallel(all[1:], (*simMachine).kill)
		w.eventually(10*time.Second, "the status shows no lord", func() bool { return n.Status().Legions[0].Lord == "" })
		if reason := n.Status().Legions[0].Reason; reason != "there is no quorum" {
			t.Errorf("reason %q, want the missing quorum", reason)
		}
	})
}
