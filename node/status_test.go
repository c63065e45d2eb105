package node

import (
	"fmt"
	"reflect"
	"slices"
	"testing"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/config"
	"github.com/cohortd/cohort/internal/telemetry/collect"
	"github.com/cohortd/cohort/legion/lock"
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

func TestStatusListsRequiredAndHeldLocksWithAndWithoutQuorum(t *testing.T) {
	runSim(t, func(w *simCluster) {
		users, leader, a, b := startLocks(w, requireJobLock)
		n := b.running()
		if got := n.Status().Locks.Locks; len(got) != 1 || !got[0].Required || got[0].State != api.LockFree {
			t.Fatalf("locks = %+v, want the free required lock", got)
		}

		users.hold(a, "holder", lock.Options{})
		users.start(b, "first standby", 0, lock.Options{})
		users.start(b, "second standby", 0, lock.Options{})
		for i := range 12 {
			other := &lockUsers{w: w, name: fmt.Sprintf("customer-%02d", i)}
			other.hold(a, "holder", lock.Options{})
		}
		time.Sleep(time.Second)

		list := n.Status().Locks
		if len(list.Locks) != 10 || list.Omitted != 3 || list.Stale || list.Locks[9].Name != "customer-08" {
			t.Fatalf("locks = %+v, want ten current ones and three omitted", list)
		}
		if l := list.Locks[0]; l.Name != "job" || l.Holder != a.name || !slices.Equal(l.WaitingNodes, []string{b.name}) {
			t.Errorf("first lock = %+v, want job on %s with %s waiting", l, a.name, b.name)
		}
		if public := collect.PublicStatus(n.Status(), config.ProgramName).Locks; !reflect.DeepEqual(public, api.LockList{}) {
			t.Errorf("the public status has the locks %+v", public)
		}

		inParallel([]*simMachine{leader, a}, (*simMachine).kill)
		w.eventually(10*time.Second, "the locks are stale", func() bool { return n.Status().Locks.Stale })
		if l := n.Status().Locks.Locks[0]; l.Holder != a.name {
			t.Errorf("first lock = %+v, want the last known holder %s", l, a.name)
		}
	})
}

func TestStatusMarksLocksAsLastKnownWhileDiskStalls(t *testing.T) {
	runSim(t, func(w *simCluster) {
		users, _, a, b := startLocks(w, requireJobLock)
		users.hold(a, "holder", lock.Options{})
		stale := make(chan bool, 1)
		time.AfterFunc(4*time.Second, func() { stale <- b.running().Status().Locks.Stale })

		w.stallAllDisks(4500 * time.Millisecond)

		if !<-stale {
			t.Error("the holder is not marked as last known")
		}
	})
}
