package node

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/cohortd/cohort/internal/upgrade"
)

// Five programs one after the other: one epoch, one life of what it runs, nobody sees another lord, no operation is
// counted twice or lost.
func TestUpgradeKeepsLordshipAndEpoch(t *testing.T) {
	runSim(t, func(w *simCluster) {
		all := w.startReady(3, withDisk)
		lord := all[2]
		epoch := lord.epoch()
		stop := w.flood(6, "n", all...)
		changes := all[0].blue().Stats().LordChanges
		for range 5 {
			lord.upgrade(300 * time.Millisecond)
			time.Sleep(time.Second)
			if !lord.isLord() || lord.epoch() != epoch {
				t.Fatalf("at %v: lord %t in epoch %d, want it to go on in %d\n%s", w.now(), lord.isLord(), lord.epoch(), epoch, w.state())
			}
		}
		if got := all[0].blue().Stats().LordChanges; got != changes {
			t.Errorf("another node saw %d changes of the lord, want none", got-changes)
		}
		w.wantStableLord(10*time.Second, lord)
		stop().check(w, w.count(all[0], "n"))
		if got := (adminAPI{lord.running()}).Status().Upgrade; got == nil || got.Count != 5 || !got.Ready || got.Gap <= 0 {
			t.Errorf("Upgrade = %+v, want the fifth", got)
		}
		lord.kill()
		w.wantLord(2*time.Second, all[1])
	})
}

// All nodes get another program in turn, the leaders of the groups among them: no lord changes.
func TestRollingUpgradeKeepsLord(t *testing.T) {
	runSim(t, func(w *simCluster) {
		all := w.startReady(3, withDisk)
		epoch := all[2].epoch()
		stop := w.flood(6, "n", all...)
		for range 3 {
			for _, b := range all {
				b.upgrade(200 * time.Millisecond)
				time.Sleep(3 * time.Second)
			}
		}
		if got := all[2].epoch(); got != epoch || !all[2].isLord() {
			t.Errorf("epoch %d, lord %t; want %d to go on\n%s", got, all[2].isLord(), epoch, w.state())
		}
		stop().check(w, w.count(all[0], "n"))
		w.wantCluster(all[2], all...)
	})
}

// One of the others neither answers nor refuses: nobody waits for it.
func TestUpgradeDoesNotWaitForUnreachableNode(t *testing.T) {
	runSim(t, func(w *simCluster) {
		all := w.startReady(3, withDisk)
		epoch := all[2].epoch()
		w.net.Isolate(all[0].name)
		time.Sleep(5 * time.Second)
		for range 3 {
			all[2].upgrade(300 * time.Millisecond)
			w.eventually(2*time.Second, "the lord goes on", func() bool { return all[2].isLord() && all[2].epoch() == epoch })
			w.wantStableLord(5*time.Second, all[2])
		}
		if got := all[2].epoch(); got != epoch {
			t.Errorf("epoch %d, want %d", got, epoch)
		}
	})
}

// The next program comes too late: the lordship is lost as if the lord had been cut off, and all come back.
func TestSlowUpgradeLosesLease(t *testing.T) {
	runSim(t, func(w *simCluster) {
		all := w.startReady(3, withDisk)
		epoch := all[2].epoch()
		all[2].upgrade(20 * time.Second)
		w.wantLord(20*time.Second, all[2]) // it is the strongest
		if got := all[2].epoch(); got <= epoch {
			t.Errorf("epoch %d, want more than %d", got, epoch)
		}
	})
}

// A drained node stays drained, whatever program it runs.
func TestUpgradeKeepsNodeDrained(t *testing.T) {
	runSim(t, func(w *simCluster) {
		all := w.startReady(3, withDisk)
		if err := (adminAPI{all[2].running()}).Drain(context.Background(), true); err != nil {
			t.Fatal(err)
		}
		w.wantLord(10*time.Second, all[1])
		all[2].upgrade(200 * time.Millisecond)
		w.wantStableLord(30*time.Second, all[1])
		if !(adminAPI{all[2].running()}).Status().Draining {
			t.Error("it does not drain any more")
		}
		if err := (adminAPI{all[2].running()}).Drain(context.Background(), false); err != nil {
			t.Fatal(err)
		}
		w.wantLord(20*time.Second, all[2])
	})
}

// The ini that the next program reads has not that legion any more: what its lord ran is stopped to plan, and given back.
func TestUpgradeReleasesRemovedLegion(t *testing.T) {
	runSim(t, func(w *simCluster) {
		all := w.startReady(3, withDisk)
		time.Sleep(20 * time.Second) // it has announced itself many times
		had := all[2].cfg.Legions
		all[2].cfg.Legions = nil
		all[2].upgrade(200 * time.Millisecond)
		w.wantLord(2*time.Second, all[1])
		if reason := all[2].running().upgrader.busyReason(); reason != "" {
			t.Errorf("busy = %q once all is given back", reason)
		}
		all[2].upgrade(200 * time.Millisecond)
		w.wantStableLord(10*time.Second, all[1])
		all[2].cfg.Legions = had
		all[2].upgrade(200 * time.Millisecond)
		w.wantLord(5*time.Second, all[2]) // the others take its word at once, although it is the same boot
	})
}

// A reload that comes while daemons of the one before are still being stopped is not lost, however long they take.
func TestReloadWaitsForStoppingDaemons(t *testing.T) {
	runSim(t, func(w *simCluster) {
		n := w.startReady(3)[0].running()
		n.upgrader.stoppingEpochs.Add(1)
		reloaded := make(chan error, 1)
		go func() { reloaded <- n.Reload(context.Background()) }()
		time.Sleep(time.Minute)
		select {
		case err := <-reloaded:
			t.Fatalf("Reload = %v before the daemon has ended", err)
		default:
		}
		n.upgrader.stoppingEpochs.Add(-1)
		if err := <-reloaded; err == nil || !strings.Contains(err.Error(), "cohort run") {
			t.Errorf("Reload = %v, want that no other program can go on as a node of this test", err)
		}
	})
}

// What does not fit is not taken over: the node is a new boot, and what the old one ran is over before anything new is.
func TestInconsistentHandoffCausesColdStart(t *testing.T) {
	for name, spoil := range map[string]func(h *upgrade.Handoff){
		"another boot":          func(h *upgrade.Handoff) { h.Boot += 1 << 32 },
		"another node":          func(h *upgrade.Handoff) { h.ID = "00000000-0000-4000-8000-000000000009" },
		"no lock":               func(h *upgrade.Handoff) { upgrade.TakeFile(&h.Lock, "").Close() },
		"guardian without":      func(h *upgrade.Handoff) { h.Legions["blue"].Epoch = 0 },
		"epoch without":         func(h *upgrade.Handoff) { h.Guardians = nil },
		"guardian of another":   func(h *upgrade.Handoff) { h.Legions["blue"].Epoch++ },
		"what cannot be parsed": func(h *upgrade.Handoff) { h.Guardians[0].State = []byte("nonsense") },
	} {
		t.Run(name, func(t *testing.T) {
			runSim(t, func(w *simCluster) {
				all := w.startReady(3, withDisk)
				lord := all[2]
				n := lord.running()
				if err := n.upgrader.keep(); err != nil {
					t.Fatal(err)
				}
				n.upgrader.next.Store(&upgrade.Binary{})
				n.shutdown()
				<-lord.done
				h := lord.err.(*upgrade.Handoff)
				boot := h.Boot
				spoil(h)
				voters := n.voterAddresses()
				lord.markDead()
				lord.unplug()
				lord.host = w.net.Host(lord.name, lord.ip)
				old := lord.starter
				lord.starter = &fakeStarter{b: lord, before: func() {
					old.orphan(lord.host, voters) // as the ends of their channels tell the guardians
					old.sweep()
				}}
				lord.starter.guardians = old.guardians
				lord.startBinary(h)
				lord.starter.guardians = nil
				if now := lord.running().id; now.Counter != uint32(boot>>32)+1 {
					t.Errorf("boot %d after %d, want the next", now.Counter, boot>>32)
				}
				w.wantLord(20*time.Second, lord)
			})
		})
	}
}

var (
	_ workloadTransferer = (*fakeStarter)(nil)
	_ workloadTransferer = (*guardianSet)(nil)
)
