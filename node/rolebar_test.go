//go:build slow || simulation

package node

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/health/clusterhealth"
)

const stepDownToStale = "`cohort step-down blue --to n3`"

func hasRoleConflict(h api.Health) bool {
	return slices.ContainsFunc(h.Problems, func(p api.Problem) bool { return p.Kind == string(clusterhealth.RoleConflict) })
}

// startRoleConflict returns as soon as a conflict between the lord n1 and n3 is reported. n2 is a replica.
func (c *simCluster) startRoleConflict() (primary, replica, stale *simMachine) {
	all := c.start(3, withDisk, primaryOn("n1"))
	c.wantLord(30*time.Second, all[0])
	c.awaitHealthy(1)

	all[2].promote()
	c.eventually(40*time.Second, "the conflict is reported", func() bool {
		return slices.ContainsFunc(all, func(m *simMachine) bool { return hasRoleConflict(m.clusterHealth()) })
	})
	return all[0], all[1], all[2]
}

// wantBar fails the test unless the status of the machine on reports the bar of n3, and how to end it.
func (c *simCluster) wantBar(on *simMachine) {
	c.t.Helper()
	c.awaitHealth(10*time.Second, []*simMachine{on}, hasRoleConflict)
	if p := on.problemOfKind(string(clusterhealth.RoleConflict)); p.Node != "n3" || !strings.Contains(p.Remedy, stepDownToStale) {
		c.t.Errorf("problem = %+v, want one about n3 that names the step-down", p)
	}
	for _, m := range on.legionStatus().Members {
		if m.Barred != (m.Node == "n3") || m.Stuck {
			c.t.Errorf("member = %+v, want only n3 to be barred", m)
		}
	}
}

func TestBarredMemberBecomesLordOnlyByStepDown(t *testing.T) {
	for name, loseLord := range map[string]func(w *simCluster, lord, stale *simMachine){
		"drain":  func(w *simCluster, lord, _ *simMachine) { w.wantNoError(lord.running().Drain(w.t.Context(), true)) },
		"crash":  func(_ *simCluster, lord, _ *simMachine) { lord.crash() },
		"demote": func(_ *simCluster, lord, _ *simMachine) { lord.demote() },
		"reload of the barred member": func(_ *simCluster, lord, stale *simMachine) {
			lord.demote()
			stale.upgrade(0)
		},
		"restart of the barred member": func(_ *simCluster, lord, stale *simMachine) {
			stale.kill()
			<-stale.done
			lord.demote()
			stale.start()
		},
	} {
		t.Run(name, func(t *testing.T) {
			runSim(t, func(w *simCluster) {
				primary, replica, stale := w.startRoleConflict()
				loseLord(w, primary, stale)
				w.wantNoLord(20*time.Second, stale)
				w.wantBar(replica)
				if reason := replica.legionStatus().Reason; name != "crash" && !strings.Contains(reason, stepDownToStale) {
					w.t.Errorf("reason = %q, want one that names the step-down", reason)
				}

				admin := replica.running().legionAdmin()
				w.wantNoError(admin.Clear(w.t.Context(), "blue"))
				w.wantAPIError("StepDown without a node", admin.StepDown(w.t.Context(), "blue", ""), api.Conflict)
				w.wantNoLord(2*time.Second, stale)

				w.wantNoError(admin.StepDown(w.t.Context(), "blue", "n3"))
				if !stale.isLord() {
					w.t.Fatal("n3 is not lord after the step-down")
				}

				time.Sleep(time.Second)
				stale.stop()
				stale.start()
				w.wantLord(30*time.Second, stale)
			})
		})
	}
}

func TestStepDownToBarredMemberBarsFormerLord(t *testing.T) {
	runSim(t, func(w *simCluster) {
		primary, replica, stale := w.startRoleConflict()
		w.wantAPIError("StepDown without a node", replica.running().legionAdmin().StepDown(w.t.Context(), "blue", ""), api.Conflict)

		w.wantNoError(primary.running().legionAdmin().StepDown(w.t.Context(), "blue", "n3"))
		w.wantStableLord(35*time.Second, stale)
		if p := replica.problemOfKind(string(clusterhealth.RoleConflict)); !strings.Contains(p.Remedy, "n1 is barred") {
			w.t.Errorf("problem = %+v, want one that says that n1 is barred", p)
		}
	})
}

func TestFailedStepDownKeepsBar(t *testing.T) {
	runSim(t, func(w *simCluster) {
		primary, replica, stale := w.startRoleConflict()
		admin := replica.running().legionAdmin()
		ctx := w.t.Context()

		w.wantNoError(stale.running().Drain(ctx, true))
		wantAPIError(w.t, admin.StepDown(ctx, "blue", "n3"), api.Conflict, "it is drained")
		w.wantNoError(stale.running().Drain(ctx, false))

		w.wantNoError(admin.Maintain(ctx, "blue", api.StopLegion))
		wantAPIError(w.t, admin.StepDown(ctx, "blue", "n3"), api.Conflict, "has no lord")
		primary.demote()
		time.Sleep(3 * time.Second)

		w.wantNoError(admin.Maintain(ctx, "blue", api.StartLegion))
		w.wantNoLord(10*time.Second, stale)
		w.wantBar(replica)
	})
}

func TestBarEndsAfterMemberHasLackedRole(t *testing.T) {
	runSim(t, func(w *simCluster) {
		primary, replica, stale := w.startRoleConflict()
		stale.demote() // as when its database restarts
		time.Sleep(25 * time.Second)
		stale.promote()
		time.Sleep(3 * time.Second)

		stale.demote()
		time.Sleep(15 * time.Second)
		stale.upgrade(0)
		time.Sleep(10 * time.Second)
		w.wantBar(replica)

		time.Sleep(10 * time.Second)
		w.wantHealthyFor(time.Second, primary, replica, stale)

		stale.stop()
		stale.start()
		primary.demote()
		stale.promote()
		w.wantLord(15*time.Second, stale)
	})
}

func TestBarDoesNotDelayPromotionOfReplica(t *testing.T) {
	runSim(t, func(w *simCluster) {
		primary, replica, _ := w.startRoleConflict()
		primary.demote()
		replica.promote()
		w.wantLord(5*time.Second, replica)
	})
}

func TestPromotionIsNotBarredWhileLordsCheckIsSlowToFail(t *testing.T) {
	runSim(t, func(w *simCluster) {
		all := w.start(3, primaryOn("n1"), func(b *simMachine) {
			b.volume.check.Fall = 50
			b.cfg.HealthChecks[0].Fall = 50
		})
		w.wantLord(30*time.Second, all[0])

		all[0].demote()
		all[1].promote()
		w.wantLord(55*time.Second, all[1])
	})
}

func TestRoleConflictWithoutLordIsReportedAndBarsNoMember(t *testing.T) {
	runSim(t, func(w *simCluster) {
		all := w.start(3, primaryOn("n1"))
		w.wantLord(30*time.Second, all[0])
		w.wantNoError(all[0].running().legionAdmin().Maintain(w.t.Context(), "blue", api.StopLegion))

		all[2].promote()
		w.awaitHealth(40*time.Second, all, hasRoleConflict)
		if p := all[1].problemOfKind(string(clusterhealth.RoleConflict)); !strings.Contains(p.Remedy, "may otherwise become lord") {
			w.t.Errorf("problem = %+v, want one that promises no bar", p)
		}
	})
}
