package node

import (
	"bytes"
	"testing"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/legion"
	"github.com/cohortd/cohort/node/backup"
)

func (m *simMachine) tryMaintain(action api.LegionAction) error {
	return m.callAPI("POST /v1/legions/blue/"+string(action), new(api.MaintenanceResponse))
}

// maintain performs an action on the legion blue, and returns how long it took. After a stop, no workload may remain.
func (m *simMachine) maintain(action api.LegionAction) time.Duration {
	w, start := m.w, time.Now()
	w.t.Helper()
	if err := m.tryMaintain(action); err != nil {
		w.t.Fatalf("%s on %s: %v", action, m.name, err)
	}
	w.workloads.mu.Lock()
	defer w.workloads.mu.Unlock()
	if action == api.StopLegion && len(w.workloads.alive["blue"]) > 0 {
		w.t.Errorf("stop returned after %v, while a workload was running", time.Since(start))
	}
	return time.Since(start)
}

func (c *simCluster) awaitStoppedAndHealthy() {
	c.t.Helper()
	c.awaitHealth(30*time.Second, c.live(), func(h api.Health) bool {
		return h.State == api.Healthy && len(h.Legions) == 1 && h.Legions[0].Stopped && h.Legions[0].Lord == ""
	})
}

func TestStoppedLegionSurvivesReloadRestartAndRestore(t *testing.T) {
	runSim(t, func(w *simCluster) {
		w.ignoreSIGTERM.Store(true)
		all := w.startReady(3, withDisk)
		all[1].maintain(api.PauseLegion)
		if took := all[0].maintain(api.StopLegion); took < lord.Defaults().StopGrace {
			w.t.Errorf("stop took %v, want the daemons to get their stop-grace", took)
		}

		w.ignoreSIGTERM.Store(false)
		all[1].maintain(api.StopLegion)
		all[2].upgrade(100 * time.Millisecond)
		w.awaitStoppedAndHealthy()
		archive := w.backupOf(all[1])

		restart := func(meanwhile func()) {
			inParallel(all, (*simMachine).stop)
			for _, b := range all {
				<-b.done
			}
			meanwhile()
			for _, b := range all {
				b.start()
			}

			w.awaitStoppedAndHealthy()
			w.wantNoLord(3*time.Second, all...)
		}

		restart(func() {})
		restart(func() {
			for _, b := range all {
				withDisk(b)
			}
			if _, err := backup.Restore(bytes.NewReader(archive), all[0].cfg.Data, today); err != nil {
				w.t.Fatal(err)
			}
		})

		if l := all[2].legionStatus(); !l.Stopped || !l.Paused || l.Reason != "it is stopped" || w.workloads.epochs() != 1 {
			w.t.Errorf("status %+v after %d epochs, want it stopped and paused after one", l, w.workloads.epochs())
		}

		// A lord that was elected after the backup could still be running.
		if took := all[0].maintain(api.StopLegion); took < lord.Defaults().ExpiryWait() {
			w.t.Errorf("stop took %v after a restore, want a full lease", took)
		}

		all[2].maintain(api.StartLegion)
		all[0].maintain(api.ResumeLegion)
		w.wantLord(5*time.Second, all[2])
		all[1].wantEvents("legion-stopped legion-started legion-paused legion-resumed", "legion-paused n2", "legion-stopped n1", "legion-started n3", "legion-resumed n1")
		all[1].wantEvents("lord-changed", "lord-changed n3 first-election", "lord-changed n3 n3 legion-stopped")
	})
}

func TestStopWaitsForLeaseAndCleanupOfPartitionedLord(t *testing.T) {
	for name, others := range map[string]func(*simMachine){
		"other members":   func(*simMachine) {},
		"no other member": func(b *simMachine) { b.cfg.Legions = []legion.Config{} },
	} {
		t.Run(name, func(t *testing.T) {
			runSim(t, func(w *simCluster) {
				w.legion.Quorum, w.legion.Timing.Cleanup = 1, 3*time.Second
				n1, n2, n3 := w.add(1, others), w.add(2, others), w.add(3)
				for _, b := range w.all() {
					b.start()
				}

				w.wantLord(30*time.Second, n3)
				w.eventually(20*time.Second, "there are three voters", func() bool { return w.voters(n1, n2, n3) == 3 })
				w.makeLeader("control", n2)
				w.net.Isolate(n3.name)
				if took, want := n1.maintain(api.StopLegion), 7500*time.Millisecond; took < want {
					w.t.Errorf("stop took %v, want at least %v", took, want)
				}
				w.wantAPIError("start without a quorum", n3.tryMaintain(api.StartLegion), api.NoQuorum)

				w.net.Heal()
				w.awaitStoppedAndHealthy()
				w.wantNoLord(2*time.Second, n3)
			})
		})
	}
}

func TestStopFailsIfLegionIsStartedMeanwhile(t *testing.T) {
	runSim(t, func(w *simCluster) {
		w.ignoreSIGTERM.Store(true)
		defer w.ignoreSIGTERM.Store(false)
		all := w.startReady(3)
		stopped := make(chan error)
		go func() { stopped <- all[0].tryMaintain(api.StopLegion) }()
		time.Sleep(time.Second)
		all[1].maintain(api.StartLegion)
		w.wantAPIError("stop", <-stopped, api.Conflict)
		w.wantLord(15*time.Second, all[2])
	})
}

func TestPausedLegionMovesOnlyForStepDownDrainAndLostLease(t *testing.T) {
	runSim(t, func(w *simCluster) {
		all := w.startReady(3, withDisk)
		all[0].maintain(api.PauseLegion)
		w.eventually(time.Second, "n3 has applied the pause", func() bool { return all[2].blue().Maintenance().Paused })
		failingCheck(all[2])
		all[2].upgrade(100 * time.Millisecond)

		if !all[2].blue().Maintenance().Paused {
			w.t.Error("the pause is not in effect right after the upgrade")
		}
		w.eventually(time.Second, "n3 has resumed", all[2].isLord)
		w.wantStableLord(5*time.Second, all[2])
		if l := all[0].legionStatus(); !l.Paused || l.Unhealthy == "" || l.Members[2].WasHeldDown {
			w.t.Errorf("status %+v, want it paused and unhealthy, without a hold-down", l)
		}
		if err := all[0].callAPI("POST /v1/legions/blue/step-down", new(any)); err != nil {
			w.t.Fatal(err)
		}
		w.wantLord(time.Second, all[1])

		all[1].blue().Drain(true)
		w.wantLord(3*time.Second, all[0])
		all[1].blue().Drain(false)
		w.wantStableLord(15*time.Second, all[0]) // n2 has a higher valor

		all[2].maintain(api.ResumeLegion)
		w.wantLord(3*time.Second, all[1])
		all[2].maintain(api.PauseLegion)
		w.net.Isolate(all[1].name)
		w.wantLord(15*time.Second, all[0])
	})
}

func TestLegionWithUWSGIProtocolRefusesStopAndPause(t *testing.T) {
	runSim(t, func(w *simCluster) {
		outsider := w.add(1, func(b *simMachine) { b.cfg.Legions = []legion.Config{} })
		w.add(2, withLegionAddress)
		member := w.add(3, withLegionAddress)
		for _, b := range w.all() {
			b.start()
		}

		w.wantLord(30*time.Second, member)
		w.eventually(20*time.Second, "n1 knows the lease", func() bool { return outsider.epoch() != 0 })
		for _, b := range []*simMachine{member, outsider} {
			w.wantAPIError("stop on "+b.name, b.tryMaintain(api.StopLegion), api.Conflict)
			w.wantAPIError("pause on "+b.name, b.tryMaintain(api.PauseLegion), api.Conflict)
			b.maintain(api.StartLegion)
		}
		w.wantAPIError("stop of an unknown legion", member.callAPI("POST /v1/legions/green/stop", new(any)), api.NotFound)
	})
}
