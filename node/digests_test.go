package node

import (
	"errors"
	"fmt"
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

// damageState changes the state of one raft group on b, bypassing the log.
func (b *simMachine) damageState(group string) {
	synctest.Wait()
	if n := b.running(); group == "cache" {
		n.lockState.Apply(1, 0, davlock.Create(n.lockState.Fence(), davlock.Lock{Token: "phantom", Path: "p", TTL: time.Hour}))
	} else {
		n.leases.Apply(1, 0, lord.Grant("phantom", "x", 1, 0, lord.Defaults()))
	}
}

// reportsDifference reports whether the health of b names the node at fault and the group.
func (b *simMachine) reportsDifference(faulty *simMachine, group string) bool {
	return slices.ContainsFunc(b.running().clusterHealth.Current().Problems, func(p api.Problem) bool {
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

func TestDifferenceWithoutMajorityStopsNoNode(t *testing.T) {
	runSim(t, func(w *simCluster) {
		all := w.startReady(3)
		all[0].stop()
		w.mustInc(all[1], "n")
		all[2].damageState("cache")
		time.Sleep(2*cachefsm.DigestInterval + 30*time.Second)
		for _, b := range all[1:] {
			if !all[1].reportsDifference(b, "cache") {
				w.t.Errorf("no difference reported for %s: %+v", b.name, all[1].running().clusterHealth.Current().Problems)
			}
			w.mustInc(b, "n")
		}
	})
}

// The state machines are combined as in production. One replica applies the whole log, one reloads from its own
// snapshot, and one receives a snapshot from the leader.
func TestReplicasWithDifferentPastsHaveEqualDigests(t *testing.T) {
	runSim(t, func(w *simCluster) {
		all := w.startReady(3, withDisk)
		all[0].stop()
		for i := range 2200 { // enough for a snapshot, with gaps among the items
			r := api.CacheRequest{Verb: "inc", Key: fmt.Sprint("k", i%50)}
			if i%7 == 0 {
				r.Verb = "del"
			}
			all[2].running().caches.Do(w.t.Context(), r) //nolint:errcheck // a deleted key may be missing
		}
		time.Sleep(11 * time.Second)
		all[0].start()
		all[1].upgrade(200 * time.Millisecond)
		for i := range 14 {
			time.Sleep(10 * time.Second)
			w.mustInc(all[2], fmt.Sprint("new", i))
		}
		time.Sleep(time.Second)
		for _, b := range all {
			n, first := b.running(), all[0].running()
			for got, want := range map[*cachefsm.Group]*cachefsm.Group{n.control: first.control, n.cache: first.cache} {
				if d := want.Digests(); len(d) == 0 || !slices.Contains(got.Digests(), d[len(d)-1]) {
					w.t.Errorf("%s has digests %x, want the last of %x", b.name, got.Digests(), d)
				}
			}
		}
	})
}
