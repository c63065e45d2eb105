package node

import (
	"context"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/legion/uwsgilegion"
)

// wantShownLord waits until the status of every live machine names the given lord.
func (c *simCluster) wantShownLord(name string) {
	c.t.Helper()
	c.eventually(20*time.Second, "every status shows "+name+" as lord", func() bool {
		return !slices.ContainsFunc(c.live(), func(b *simMachine) bool { return b.legionStatus().Lord != name })
	})
}

func (c *simCluster) wantEvent(b *simMachine, kind, text string) {
	c.t.Helper()
	c.eventually(10*time.Second, "the history has "+kind+" "+text, func() bool {
		return slices.ContainsFunc(b.running().events.List(c.t.Context(), api.EventsRequest{}).Events, func(e api.Event) bool {
			return e.Kind == kind && strings.Contains(e.Message, text)
		})
	})
}

func TestOnlyTheNextLeaseHolderAnnouncesItsValor(t *testing.T) {
	runSim(t, func(w *simCluster) {
		w.expect = 4
		n1, n2, n3 := w.add(1, withLegionAddress, withDisk), w.add(2, withLegionAddress), w.add(3, withLegionAddress)
		n4 := w.add(4, withLegionAddress, failingCheck)
		old := w.startExternal(5)
		for _, b := range w.all() {
			b.start()
		}

		wantOnly := func(lord *simMachine, valors string) {
			w.t.Helper()
			w.wantLord(30*time.Second, lord)
			w.wantStableLord(3*time.Second, lord)
			if got := old.valors(); got != valors || old.View().Elected {
				w.t.Fatalf("announced valors = %s, external member elected = %t; want %s, false", got, old.View().Elected, valors)
			}
		}

		wantOnly(n3, "n1=0 n2=0 n3=30 n4=0") // n4 has the highest valor, but is unhealthy
		if err := n3.running().Drain(w.t.Context(), true); err != nil {
			w.t.Fatal(err)
		}
		wantOnly(n2, "n1=0 n2=20 n3=0 n4=0")
		if err := n4.running().legionAdmin().StepDown(w.t.Context(), "blue", "n1"); err != nil {
			w.t.Fatal(err)
		}
		wantOnly(n1, "n1=10 n2=0 n3=0 n4=0")

		epoch := n1.epoch()
		n1.upgrade(200 * time.Millisecond)
		time.Sleep(time.Second) // the new binary starts
		w.wantStableLord(6*time.Second, n1)
		if n1.epoch() != epoch {
			w.t.Fatalf("a reload changed the epoch from %d to %d", epoch, n1.epoch())
		}

		// Without a quorum no node can get the lease, so none may keep the external member from winning.
		for _, b := range w.all() {
			for _, other := range w.others(b) {
				w.net.DropTCP(b.name, other.name)
			}
		}
		w.eventually(20*time.Second, "the external member is elected", func() bool { return old.View().Elected })
	})
}

func TestExternalLordIsShownAndReplaced(t *testing.T) {
	runSim(t, func(w *simCluster) {
		all := w.startReady(3, withLegionAddress)
		old := w.startExternal(100)
		w.wantShownLord("old")
		w.wantNoLord(12*time.Second, all...)

		for _, b := range all {
			s := b.running().Status()
			l := s.Legions[0]
			if !l.LordIsExternal || l.Election != api.ElectionUWSGIAndLease || l.Reason != "" || len(l.Members) != 4 {
				w.t.Errorf("%s: legion = %+v, want an external lord and 4 members", b.name, l)
			}
			if len(s.Health.Problems) != 0 || s.Health.Legions[0].Lord != "old" {
				w.t.Errorf("%s: health = %+v, want the lord old and no problem", b.name, s.Health)
			}
			if lord, ok := (lordLocator{b.running(), "blue"}).Lord(); !ok || lord.Host != externalIP || b.blue().View().Scroll != "old scroll" {
				w.t.Errorf("%s: lord = %+v, %t with the scroll %q; want the external member", b.name, lord, ok, b.blue().View().Scroll)
			}
		}

		w.wantEvent(all[0], "no-lord", "n3 has no successor in this cluster, cause outvoted")
		w.wantEvent(all[0], "external-lord", "blue: old ("+externalIP+")")
		w.wantAPIError("StepDown", all[0].running().legionAdmin().StepDown(w.t.Context(), "blue", ""), api.Conflict)

		old.stop()
		w.wantLord(10*time.Second, all[2])

		// The successor of a step-down has to win the election too.
		w.net.Kill("old")
		w.startExternal(25)
		w.wantStableLord(5*time.Second, all[2])

		ctx, cancel := context.WithTimeout(w.t.Context(), 20*time.Second)
		defer cancel()
		if err := all[0].running().legionAdmin().StepDown(ctx, "blue", ""); err != nil {
			w.t.Fatal(err)
		}
		w.wantShownLord("old")
	})
}

// A member of uWSGI's election reads the clock while it holds its mutex, so it is in callersWithMutex. It therefore
// keeps announcing during a simulated pause, unlike a real one, and no other node takes over.
func TestPausedLordWithLegionAddressLosesItsEpoch(t *testing.T) {
	runSim(t, func(w *simCluster) {
		all := w.startReady(3, withLegionAddress)
		lord := all[2]
		epoch := lord.epoch()

		lord.pause()
		time.Sleep(15 * time.Second) // longer than the lease
		lord.resume()
		w.wantLord(30*time.Second, lord)
		if lord.epoch() <= epoch {
			w.t.Errorf("epoch = %d after the pause, want more than %d", lord.epoch(), epoch)
		}
	})
}

// The uWSGI node votes for the cohort node at once, but keeps claiming to be lord, as it does during a slow unlord hook.
func TestNoDaemonStartsWhileUWSGIClaimsToBeLord(t *testing.T) {
	runSim(t, func(w *simCluster) {
		w.expect = 1
		b := w.add(1, withLegionAddress)
		conn, err := w.net.Host("old", externalIP).ListenPacket(":4242")
		if err != nil {
			w.t.Fatal(err)
		}

		var lordSince atomic.Int64
		lordSince.Store(1)
		var wg sync.WaitGroup
		defer wg.Wait()
		defer conn.Close()

		cipher, start := w.testCipher(), time.Now()
		wg.Go(func() {
			for buf := make([]byte, 2048); ; {
				n, from, err := conn.ReadFrom(buf)
				if err != nil {
					return
				}

				if p, err := cipher.Decode(buf[:n]); err == nil && !p.Dead {
					time.Sleep(1500*time.Millisecond - time.Since(start)) // silent in the first round
					_, _ = conn.WriteTo(cipher.Encode(uwsgilegion.Packet{
						Legion: "blue", Name: "old", UUID: strings.Repeat("a", 36), Valor: 5, Unix: time.Now().Unix(), LordSince: lordSince.Load(),
						Checksum: p.Checksum, Vote: p.Vote,
					}), from)
				}
			}
		})

		b.start()
		w.wantNoLord(15*time.Second, b)
		if v := b.blue().View(); !v.Gate.MayStay || v.Epoch != 0 {
			w.t.Fatalf("elected = %t, epoch = %d; want the node to win the election and get no lease", v.Gate.MayStay, v.Epoch)
		}
		lordSince.Store(0)
		w.wantNoLord(time.Second, b) // uWSGI needs that long to stop its daemons
		w.wantLord(5*time.Second, b)
	})
}

func TestUWSGIElectionDecidesWithoutCluster(t *testing.T) {
	runSim(t, func(w *simCluster) {
		all := w.start(2, withLegionAddress, standalone, withDisk)
		n1, n2 := all[0], all[1]
		w.wantLord(10*time.Second, n2)
		w.wantShownLord("n2")
		if l := n1.legionStatus(); l.Election != api.ElectionUWSGI || !strings.Contains(l.Warning, "two lords") || l.Votes != 2 || l.IsLord {
			w.t.Errorf("legion = %+v, want uWSGI's election with 2 votes and a warning", l)
		}

		for _, b := range all {
			epoch := n2.epoch()
			b.upgrade(200 * time.Millisecond)
			time.Sleep(2 * time.Second) // the new binary starts
			w.wantStableLord(6*time.Second, n2)
			if n2.epoch() != epoch {
				w.t.Fatalf("a reload of %s changed the epoch from %d to %d", b.name, epoch, n2.epoch())
			}
		}

		stepDown := func(from, to *simMachine) {
			w.t.Helper()
			if err := from.running().legionAdmin().StepDown(w.t.Context(), "blue", ""); err != nil {
				w.t.Fatal(err)
			}
			w.wantLord(10*time.Second, to)
		}

		stepDown(n2, n1)
		w.wantStableLord(35*time.Second, n1) // longer than a temporary step-down
		w.wantEvent(n2, "no-lord", "cause step-down")
		stepDown(n1, n2)
		stepDown(n2, n1)

		if err := n2.running().legionAdmin().Clear(w.t.Context(), "blue"); err != nil {
			w.t.Fatal(err)
		}
		w.wantLord(10*time.Second, n2)

		for _, step := range []struct {
			drain bool
			lord  *simMachine
		}{{true, n1}, {false, n2}} {
			if err := n2.running().Drain(w.t.Context(), step.drain); err != nil {
				w.t.Fatal(err)
			}
			w.wantLord(10*time.Second, step.lord)
		}

		n2.kill()
		w.wantLord(10*time.Second, n1)
		w.wantAPIError("StepDown of the last member", n1.running().legionAdmin().StepDown(w.t.Context(), "blue", ""), api.Conflict)
	})
}

// The documented limit of the mode: a partition gives two lords, and one remains when it ends.
func TestPartitionGivesTwoLordsWithoutCluster(t *testing.T) {
	runSim(t, func(w *simCluster) {
		b := w.add(1, withLegionAddress, standalone)
		old := w.startExternal(100)
		b.start()
		w.wantShownLord("old")

		w.net.Cut("n1", "old")
		w.wantLord(10*time.Second, b)
		if !old.View().Elected {
			w.t.Error("the external member is not elected during the partition")
		}
		w.net.Heal()
		w.wantShownLord("old")
		w.wantNoLord(3*time.Second, b)
	})
}

func TestUnhealthyNodeWinsUWSGIElectionOnlyAlone(t *testing.T) {
	runSim(t, func(w *simCluster) {
		healthy, unhealthy := w.add(1, withLegionAddress, standalone), w.add(2, withLegionAddress, standalone, failingCheck)
		unhealthy.start()
		w.wantLord(10*time.Second, unhealthy)
		healthy.start()
		w.wantLord(10*time.Second, healthy)
		w.wantStableLord(5*time.Second, healthy)
	})
}

func TestNodeWithoutPreemptionLeavesExternalLordInPlace(t *testing.T) {
	runSim(t, func(w *simCluster) {
		b := w.add(1, withLegionAddress, standalone)
		b.cfg.Legions[0].NoPreempt = true
		old := w.startExternal(5)
		w.eventually(5*time.Second, "the external member is elected", func() bool { return old.View().Elected })
		b.start()
		w.wantNoLord(8*time.Second, b)
		old.stop()
		w.wantLord(5*time.Second, b)
	})
}
