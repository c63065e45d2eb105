package node

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/cachefsm"
	"github.com/cohortd/cohort/cachefsm/davlock"
	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/internal/health/clusterhealth"
)

// damageState changes the state of one raft group on m, bypassing the log.
func (m *simMachine) damageState(group string) {
	synctest.Wait()
	if n := m.running(); group == "cache" {
		n.davLockState.Apply(1, 0, davlock.Create(n.davLockState.Fence(), davlock.Lock{Token: "phantom", Path: "p", TTL: time.Hour}))
	} else {
		n.leases.Apply(1, 0, lord.Grant("phantom", "x", 1, 0, lord.Defaults()))
	}
}

// reportsDifference reports whether the health of m names the node at fault and the group.
func (m *simMachine) reportsDifference(faulty *simMachine, group string) bool {
	return slices.ContainsFunc(m.running().clusterHealth.Current().Problems, func(p api.Problem) bool {
		return p.Kind == string(clusterhealth.StateDiffers) && p.Node == faulty.name && p.Subject == group
	})
}

func TestNodeThatDiffersFromTheMajorityStops(t *testing.T) {
	for _, group := range []string{"control", "cache"} {
		t.Run(group, func(t *testing.T) {
			runSim(t, func(w *simCluster) {
				all := w.startReady(3, withDisk)
				bad := all[2] // the lord
				w.mustInc(all[0], "n")
				bad.damageState(group)
				bad.wantRebuildExit(3 * cachefsm.DigestInterval)

				var marker *cachefsm.RebuildError
				if err := cachefsm.CheckRebuildMarker(bad.cfg.Data); !errors.As(err, &marker) || !strings.Contains(marker.Cause, "group "+group+" differs") {
					w.t.Errorf("marker = %v, want one that names the group", err)
				}
				w.eventually(15*time.Second, "the majority names the node", func() bool {
					return all[0].reportsDifference(bad, group) && all[1].reportsDifference(bad, group)
				})
				w.wantLord(20*time.Second, all[1])
				w.mustInc(all[0], "n")
			})
		})
	}
}

func TestDifferenceBetweenVersionsIsReportedAndStopsNoNode(t *testing.T) {
	runSim(t, func(w *simCluster) {
		all := w.startReady(3, withDisk, func(b *simMachine) { b.version = "version of " + b.name })
		bad := all[2]
		w.mustInc(all[0], "n")

		bad.damageState("cache")
		w.eventually(3*cachefsm.DigestInterval, "all nodes report the difference", func() bool {
			return !slices.ContainsFunc(all, func(b *simMachine) bool { return !b.reportsDifference(bad, "cache") })
		})

		time.Sleep(20 * time.Second)
		w.wantNoError(cachefsm.CheckRebuildMarker(bad.cfg.Data))
		w.mustInc(bad, "n")
	})
}
