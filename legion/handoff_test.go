package legion

import (
	"context"
	"slices"
	"sync"
	"testing"
	"time"
)

// upgrade simulates an in-place upgrade in which no binary runs for the duration gap.
func (n *testNode) upgrade(gap time.Duration, change ...func(*Deps)) {
	n.w.t.Helper()
	n.legion.PrepareHandoff()
	n.cancel()
	<-n.done
	from := n.legion.Handoff()
	n.w.set(func() { n.dead = true })
	n.w.group.nodeLost(n.id)
	time.Sleep(gap)

	n.startBinary(func(d *Deps) {
		d.Resume = from
		if from.Epoch != 0 {
			all := n.starter.started()
			d.Workload = all[len(all)-1]
		}
		for _, f := range change {
			f(d)
		}
	})
}

// wantEpochKept checks that n is still lord of epoch in the view of all nodes, and has started the expected number of
// workloads.
func (c *testCluster) wantEpochKept(n *testNode, epoch uint64, workloads int) {
	c.t.Helper()
	if got := n.fsm.State("blue").Epoch; got != epoch || !n.legion.IsLord() || len(n.starter.started()) != workloads {
		c.t.Errorf("epoch %d, lord %t, %d workloads; want epoch %d, lord and %d workloads", got, n.legion.IsLord(), len(n.starter.started()), epoch, workloads)
	}

	for _, o := range c.list() {
		v := o.legion.View()
		if o.isDead() {
			continue
		}
		if v.Lord != n.id || v.Epoch != epoch {
			c.t.Errorf("%s sees lord %q in epoch %d, want %s in %d", o.id[:1], v.Lord, v.Epoch, n.id, epoch)
		}
		if m, _ := v.Member(n.id); !m.live() || o != n && o.clock.Now().MaxSince(m.LastSeen) > 1200*time.Millisecond {
			c.t.Errorf("%s sees %s as %+v, want it live with an announcement in the last interval", o.id[:1], n.id[:1], m)
		}
	}
}

// Ten successive upgrades keep the same epoch and workload, and the other nodes keep accepting the lord's
// announcements.
func TestUpgradeKeepsLordship(t *testing.T) { // R29
	for name, leads := range map[string]func(lord, other *testNode) *testNode{
		"leader elsewhere": func(_, other *testNode) *testNode { return other },
		"lord is leader":   func(lord, _ *testNode) *testNode { return lord },
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				w, _, b, c := newThreeNodes(t)
				w.wantLord(c, 3*time.Second)
				time.Sleep(3 * time.Second)
				epoch := c.fsm.State("blue").Epoch
				changes := b.legion.Stats().LordChanges

				for i := range 10 {
					w.group.transfer(leads(c, b))
					c.upgrade(time.Duration(i) * 300 * time.Millisecond) // up to 2.7 s, with at least 3 s left until the soft deadline
					time.Sleep(time.Duration(2-i%2) * time.Second)
					w.wantEpochKept(c, epoch, 1)
				}

				w.wantStableLord(c, time.Minute)
				w.wantEpochKept(c, epoch, 1)
				if got := b.legion.Stats(); got.LordChanges != changes || got.Rejected.OldIncarnation > 0 || got.Rejected.BadMAC > 0 {
					t.Errorf("another node saw %d lord changes and refused %+v, want none", got.LordChanges-changes, got.Rejected)
				}
				c.kill() // the guardian still sends its ticket after the upgrades
				w.wantLord(b, time.Second)
			})
		})
	}
}

// Run reports that it is ready before it publishes the first view, so a request can ask for the lord in between.
func TestHolderIsKnownBeforeFirstViewAfterUpgrade(t *testing.T) {
	bubble(t, func(t *testing.T) {
		w, _, b, c := newThreeNodes(t)
		w.wantLord(c, 3*time.Second)
		time.Sleep(3 * time.Second)
		wantEpoch := c.fsm.State("blue").Epoch

		for _, n := range []*testNode{b, c} {
			n.upgrade(100*time.Millisecond, func(d *Deps) {
				resumed, err := New(n.cfg, *d) // never runs, and so publishes no view
				if err != nil {
					t.Fatal(err)
				}

				id, epoch, ok := resumed.Holder()
				if id != c.id || epoch != wantEpoch || !ok {
					t.Errorf("Holder on %s = %q, %d, %t; want %q, %d, true", d.Name, id, epoch, ok, c.id, wantEpoch)
				}
			})
			time.Sleep(time.Second)
		}
	})
}

// If an upgrade outlasts the lease, the guardian stops the workload at its deadline and another node becomes lord. The
// upgraded node can be elected again later.
func TestSlowUpgradeLosesLordship(t *testing.T) { // R10, R20
	for _, gap := range []time.Duration{3600 * time.Millisecond, 4500 * time.Millisecond, 20 * time.Second} {
		bubble(t, func(t *testing.T) {
			w, _, b, c := newThreeNodes(t, func(c *Config) { c.NoPreempt = true })
			w.wantLord(c, 20*time.Second)
			c.upgrade(gap)
			w.wantLord(b, 7*time.Second)
			w.wantStableLord(b, 30*time.Second)
			b.stop()
			w.wantLord(c, 2*time.Second)
		})
	}
}

// An epoch that is stopping during an upgrade stops normally, and the new binary does not resume it.
func TestUpgradeDoesNotResumeStoppingEpoch(t *testing.T) {
	bubble(t, func(t *testing.T) {
		w, _, b, c := newThreeNodes(t)
		c.starter.set(func() { c.starter.exitDelays = []time.Duration{6 * time.Second} })
		w.wantLord(c, 3*time.Second)
		c.legion.Drain(true)
		time.Sleep(time.Second)

		if reason := c.legion.View().HandoffBlocker(); reason != "the lord is releasing its lease" {
			t.Errorf("Busy = %q while the lease is being released", reason)
		}
		c.upgrade(100*time.Millisecond, func(d *Deps) {
			if d.Resume.Epoch != 0 || d.Resume.EndedEpoch == 0 {
				t.Errorf("Handoff %+v, want one without an epoch", d.Resume)
			}
		})

		w.wantLord(b, time.Second)
		w.wantLord(c, 12*time.Second)
	})
}

// An upgrade immediately after the grant waits until the workload has started, and then hands it off.
func TestUpgradeWaitsForStartingWorkload(t *testing.T) {
	bubble(t, func(t *testing.T) {
		w, _, _, c := newThreeNodes(t)
		for !c.legion.IsLord() {
			time.Sleep(time.Millisecond)
		}
		epoch := c.fsm.State("blue").Epoch
		c.upgrade(100 * time.Millisecond)
		time.Sleep(time.Second)
		w.wantEpochKept(c, epoch, 1)
	})
}

// If the new configuration has different daemons, the epoch stops gracefully and the next epoch runs the new ones.
func TestUpgradeWithChangedWorkloadStartsNewEpoch(t *testing.T) {
	bubble(t, func(t *testing.T) {
		w, _, _, c := newThreeNodes(t)
		w.wantLord(c, 3*time.Second)
		epoch := c.fsm.State("blue").Epoch
		c.upgrade(100*time.Millisecond, func(d *Deps) { d.WorkloadChanged = true })
		time.Sleep(time.Second)
		w.wantLord(c, 2*time.Second)
		if got := c.fsm.State("blue").Epoch; got <= epoch || len(c.starter.started()) != 2 {
			t.Errorf("epoch %d after %d, %d workloads; want a new epoch", got, epoch, len(c.starter.started()))
		}
	})
}

// Node hooks run once per incarnation, not once per binary.
func TestUpgradeRunsNoHooks(t *testing.T) {
	bubble(t, func(t *testing.T) {
		var mu sync.Mutex
		var ran []string
		w, a, _, c := newThreeNodes(t, func(c *Config) {
			c.Setup, c.Join, c.NodeJoined, c.NodeLeft, c.Death = []string{"setup"}, []string{"join"}, []string{"joined"}, []string{"left"}, []string{"death"}
		})

		c.stop()
		c.hook = func(_ context.Context, command string, _ []string) error {
			mu.Lock()
			defer mu.Unlock()
			ran = append(ran, command)
			return nil
		}

		c.start()
		w.wantLord(c, 15*time.Second)
		for range 3 {
			c.upgrade(200 * time.Millisecond)
			time.Sleep(5 * time.Second)
		}

		mu.Lock()
		if want := []string{"setup", "join", "joined", "joined"}; !slices.Equal(slices.Sorted(slices.Values(ran)), slices.Sorted(slices.Values(want))) {
			t.Errorf("hooks %q, want %q in any order", ran, want)
		}

		ran = nil
		mu.Unlock()
		a.stop()
		c.upgrade(200 * time.Millisecond)
		time.Sleep(5 * time.Second)
		c.stop()

		if want := []string{"left", "death"}; !slices.Equal(ran, want) {
			t.Errorf("hooks %q, want %q", ran, want)
		}
	})
}

// A running hook blocks the handoff, because only the binary that started it can wait for it.
func TestRunningHookBlocksHandoff(t *testing.T) {
	bubble(t, func(t *testing.T) {
		w := newTestCluster(t)
		a := w.add(nodeA, 10, func(c *Config) { c.Setup = []string{"slow"} })
		a.stop()
		a.hook = func(context.Context, string, []string) error {
			time.Sleep(5 * time.Second)
			return nil
		}

		a.start()
		w.wantLord(a, 4*time.Second)
		if reason := a.legion.View().HandoffBlocker(); reason != "a hook is running" {
			t.Errorf("Busy = %q, want a hook", reason)
		}

		time.Sleep(5 * time.Second)
		if reason := a.legion.View().HandoffBlocker(); reason != "" {
			t.Errorf("Busy = %q after the hook", reason)
		}
	})
}

// A rollout depends on this: if another member took over, the change would reach a second node before it ran anywhere.
func TestReconfiguredLordWinsTheNextElectionOnly(t *testing.T) {
	bubble(t, func(t *testing.T) {
		w := newTestCluster(t)
		w.add(nodeA, 10)
		c := w.add(nodeC, 20)
		w.wantLord(c, 3*time.Second)

		w.add(nodeB, 20) // wins the tie
		w.wantStableLord(c, 5*time.Second)
		c.upgrade(100*time.Millisecond, func(d *Deps) { d.WorkloadChanged = true })
		time.Sleep(3 * time.Second)
		w.wantLord(c, 0)
		if best := c.legion.View().Best; best != nodeB || len(c.starter.started()) != 2 {
			t.Errorf("best candidate %s and %d workloads, want %s and 2", best, len(c.starter.started()), nodeB)
		}
	})
}
