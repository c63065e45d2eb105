package node

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/cohortd/cohort/api"
)

func TestReturningControlLeaderWaitsForPreemptDelay(t *testing.T) {
	runSim(t, func(w *simCluster) {
		all := w.startReady(3, defaultElection)
		w.net.Isolate(all[2].name)
		time.Sleep(12 * time.Second)
		w.net.Heal()
		healed := w.now()
		w.eventually(8*time.Second, "n3 has caught up", func() bool { return all[2].epoch() == all[1].epoch() })

		w.makeLeader("control", all[2])
		if w.now() > healed+8*time.Second {
			w.t.Fatal("n3 became control leader too late for this test")
		}
		w.wantStableLord(healed+10*time.Second-w.now(), all[1])
		w.wantLord(20*time.Second, all[2])
	})
}

// The returning node votes for itself, and the other members vote for the lord until they receive its announcements.
func TestReturningControlLeaderKeepsLordWhileVotesAreSplit(t *testing.T) {
	runSim(t, func(w *simCluster) {
		all := w.startReady(3, defaultElection)
		w.net.Isolate(all[2].name)
		time.Sleep(12 * time.Second)
		w.wantLord(time.Second, all[1])
		epoch := all[1].epoch()

		// Only n3 receives announcements at first.
		w.dropAnnouncements(true)
		all[2].mu.Lock()
		all[2].dropAnnouncements = false
		all[2].mu.Unlock()
		w.net.Heal()
		w.eventually(8*time.Second, "n3 has caught up", func() bool { return all[2].epoch() == epoch })
		w.makeLeader("control", all[2])
		w.wantStableLord(1500*time.Millisecond, all[1])

		w.dropAnnouncements(false)
		w.wantStableLord(5*time.Second, all[1])
	})
}

func TestLordWithTooFewVotesGivesUpDespiteRepeatedRaftElections(t *testing.T) {
	runSim(t, func(w *simCluster) {
		all := w.startReady(3, func(b *simMachine) { b.cfg.Legions[0].Quorum = 3 })
		w.wantLord(10*time.Second, all[2])
		w.makeLeader("control", all[1])
		w.net.Isolate(all[0].name)

		// Each cut causes an election, but is too short to end the lease.
		for range 3 {
			time.Sleep(2 * time.Second)
			w.net.Cut(all[1].name, all[2].name)
			time.Sleep(time.Second)
			w.net.Heal()
			w.net.Isolate(all[0].name)
			time.Sleep(1500 * time.Millisecond)
		}

		if len(w.lords()) > 0 {
			w.t.Error("the lord still holds the lease with 2 of 3 required votes")
		}
	})
}

func TestStepDownWorksFromAnyNodeAndHoldsUntilClear(t *testing.T) {
	runSim(t, func(w *simCluster) {
		all := w.startReady(3)
		outsider := w.add(4, func(b *simMachine) { b.cfg.Legions[0].Name = "red" })
		outsider.start()
		w.eventually(20*time.Second, "n4 has caught up", func() bool { return outsider.epoch() == all[2].epoch() })

		admin, ctx := outsider.running().legionAdmin(), w.t.Context()
		w.wantAPIError("StepDown of an unknown legion", admin.StepDown(ctx, "green", ""), api.NotFound)
		w.wantAPIError("StepDown to an unknown node", admin.StepDown(ctx, "blue", "n9"), api.NotFound)
		w.wantAPIError("StepDown to a node outside the legion", admin.StepDown(ctx, "blue", "n4"), api.Conflict)
		if err := admin.StepDown(ctx, "blue", "n1"); err != nil {
			w.t.Fatal(err)
		}
		w.wantLord(time.Second, all[0])
		w.wantStableLord(5*time.Second, all[0])
		if m := all[1].running().Status().Legions[0].Members[0]; !m.Preferred {
			w.t.Errorf("status shows %+v, want n1 as preferred", m)
		}

		all[1].blue().Drain(true)
		const refusal = "n2 cannot become lord of blue: it is drained"
		if err := all[1].running().legionAdmin().StepDown(ctx, "blue", "n2"); err == nil || !strings.Contains(err.Error(), refusal) {
			w.t.Errorf("StepDown to a drained node = %v, want %q", err, refusal)
		}
		if err := admin.Clear(ctx, "blue"); err != nil {
			w.t.Fatal(err)
		}
		w.wantLord(2*time.Second, all[2])
	})
}

func TestDrainSurvivesRestartUntilCanceled(t *testing.T) {
	runSim(t, func(w *simCluster) {
		w.expect = 1
		b := w.startReady(1, withDisk)[0]
		drainAndRestart := func(on bool) {
			if err := b.running().Drain(w.t.Context(), on); err != nil {
				w.t.Fatal(err)
			}
			b.kill()
			b.start()
			if got := b.running().Status().Draining; got != on {
				w.t.Errorf("after a restart, Draining = %t, want %t", got, on)
			}
		}

		drainAndRestart(true)
		w.wantNoLord(10*time.Second, b)
		drainAndRestart(false)
		w.wantLord(10*time.Second, b)
	})
}

func TestEqualValorSpreadsLegionsOverNodes(t *testing.T) {
	runSim(t, func(w *simCluster) {
		all := w.startReady(3, func(b *simMachine) {
			for i := range 6 {
				l := b.cfg.Legions[0]
				l.Name, l.Valor, l.Quorum = fmt.Sprint("l", i), 100, 3
				b.cfg.Legions = append(b.cfg.Legions, l)
			}
		})

		w.eventually(10*time.Second, "the lords of l0 to l5 are n3, n2, n2, n1, n1 and n1", func() bool {
			lords := ""
			for i := range 6 {
				lords += all[0].running().host.Name(all[0].running().leases.State(fmt.Sprint("l", i)).Holder)
			}
			return lords == "n3n2n2n1n1n1"
		})
	})
}
