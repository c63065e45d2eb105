package legion

import (
	"bytes"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/cachefsm/op"
	"github.com/cohortd/cohort/legion/lease"
)

// Each scenario in this file once broke the lease protocol, in simulation or in design review. testCluster continuously
// checks that at most one node is lord and that workloads of two epochs never overlap. Each test adds its own
// expectations.

func bubble(t *testing.T, f func(t *testing.T)) {
	t.Helper()
	synctest.Test(t, f)
}

func isRenew(cmd []byte) bool { return cmd[1] == kindRenew }

// Scenario 1: the main process is killed, and one of its two daemons ignores SIGTERM.
func TestTicketIsSentOnceAfterLastDaemonExits(t *testing.T) {
	bubble(t, func(t *testing.T) {
		w, _, b, c := newThreeNodes(t)
		c.starter.set(func() { c.starter.exitDelays = []time.Duration{20 * time.Millisecond, time.Hour} })
		w.wantLord(c, 3*time.Second)
		start := time.Now()
		c.kill()

		w.wantLord(b, 900*time.Millisecond)
		if d := time.Since(start); d < c.cfg.Timing.Grace {
			t.Errorf("next lord after %v, before the second daemon was killed", d)
		}
		time.Sleep(3 * time.Second)
		if n := c.starter.ticketsSent(); n != 1 {
			t.Errorf("%d tickets, want 1", n)
		}
	})
}

// Scenario 2: the main process is killed and restarts while the old guardian is still stopping the daemons.
func TestRestartDoesNotRenewOldEpoch(t *testing.T) {
	for _, pause := range []time.Duration{50 * time.Millisecond, 150 * time.Millisecond, 300 * time.Millisecond} {
		bubble(t, func(t *testing.T) {
			w, _, _, c := newThreeNodes(t, func(c *Config) { c.PreemptDelay = 0 })
			c.starter.set(func() { c.starter.exitDelays = []time.Duration{20 * time.Millisecond, time.Hour} })
			w.wantLord(c, 3*time.Second)
			old, epoch := c.starter, c.fsm.State("blue").Epoch
			mark := len(w.group.log())
			c.kill()
			time.Sleep(pause)
			c.start()
			time.Sleep(time.Minute)
			renewal := lord.Renew(c.id, c.incarnation, lord.Renewal{Legion: "blue", Epoch: epoch, Seq: 1})

			for _, e := range w.group.log()[mark:] {
				if isRenew(e) && bytes.Equal(e[:len(renewal)-1], renewal[:len(renewal)-1]) {
					t.Fatalf("the new incarnation renewed the old incarnation's epoch %d", epoch)
				}
			}

			w.wantLord(c, time.Second)
			if n := old.ticketsSent(); n > 1 {
				t.Errorf("%d tickets, want one at most", n)
			}
		})
	}
}

// Scenario 3: release tickets that are late, duplicated or forged.
func TestStaleAndForgedTicketsHaveNoEffect(t *testing.T) {
	bubble(t, func(t *testing.T) {
		w, a, b, c := newThreeNodes(t, func(c *Config) { c.PreemptDelay = 0 })
		w.wantLord(c, 3*time.Second)
		late := c.starter.started()[0].spec.Ticket
		epoch := c.starter.started()[0].spec.Epoch
		c.kill()

		w.wantLord(b, time.Second)
		time.Sleep(40 * time.Second)
		for range 3 {
			if got := a.tickets.Handle(late)[0]; got != TicketApplied {
				t.Errorf("late ticket: %c, want %c: its epoch is over", got, TicketApplied)
			}
		}

		w.wantStableLord(b, 5*time.Second)
		c.start() // the node named in the ticket gets a new grant
		w.wantLord(c, 5*time.Second)
		a.tickets.Handle(late)
		w.wantStableLord(c, 5*time.Second)

		now := c.fsm.State("blue")
		for name, forged := range map[string]ReleaseTicket{
			"earlier incarnation": NewTicket("blue", c.id, c.incarnation-1<<32, now.Epoch),
			"earlier epoch":       NewTicket("blue", c.id, c.incarnation, epoch),
			"future epoch":        NewTicket("blue", c.id, c.incarnation, now.Epoch+5),
			"other node":          NewTicket("blue", b.id, b.incarnation, now.Epoch),
			"other legion":        NewTicket("red", c.id, c.incarnation, now.Epoch),
		} {
			sealed, err := forged.Seal(ticketKey)
			if err != nil {
				t.Fatal(err)
			}
			a.tickets.Handle(sealed)
			if s := a.fsm.State("blue"); s.Epoch != now.Epoch || s.Phase != lord.Held {
				t.Fatalf("ticket with %s changed the state to %+v", name, s)
			}
		}

		right := NewTicket("blue", c.id, c.incarnation, now.Epoch)
		a.tickets.Connected = func(node string, incarnation uint64) bool { return node == c.id && incarnation == c.incarnation }
		stolen, _ := right.Seal(ticketKey)
		if got := a.tickets.Handle(stolen)[0]; got != TicketRetry {
			t.Errorf("ticket of a connected incarnation: %c, want %c", got, TicketRetry)
		}

		sealed, _ := right.Seal([]byte("another cluster's key"))
		if got := a.tickets.Handle(sealed)[0]; got != TicketRefused {
			t.Errorf("ticket sealed with another key: %c, want %c", got, TicketRefused)
		}
		w.wantStableLord(c, 10*time.Second)
	})
}

// Scenario 4: the elected node applies its grant six seconds late.
func TestGrantAppliedLateGoesToNextCandidate(t *testing.T) {
	bubble(t, func(t *testing.T) {
		w := newTestCluster(t)
		a, b := w.add(nodeA, 10), w.add(nodeB, 20)
		c := w.add(nodeC, 30)
		c.setApplyDelay(6 * time.Second)
		w.wantLord(b, 5*time.Second)
		w.wantNoLord(time.Second, a, c)
		c.setApplyDelay(0)
		time.Sleep(time.Minute)
		w.wantLord(c, time.Second)
	})
}

// Scenario 5: renewal replies arrive late and out of order. Each extends the lease only from its own send time.
func TestLateRepliesDoNotExtendLease(t *testing.T) {
	bubble(t, func(t *testing.T) {
		w, _, _, c := newThreeNodes(t)
		var mu sync.Mutex
		r := rand.New(rand.NewPCG(5, 5))
		w.set(func() {
			c.replyDelay = func(cmd []byte, _ op.Result) time.Duration {
				mu.Lock()
				defer mu.Unlock()
				if isRenew(cmd) && r.IntN(3) == 0 {
					return time.Duration(r.IntN(4000)) * time.Millisecond
				}
				return 2 * time.Millisecond
			}
		})

		w.wantLord(c, 3*time.Second)
		w.wantStableLord(c, 30*time.Second)
		// From now on every reply arrives after its soft deadline.
		w.set(func() {
			c.replyDelay = func(cmd []byte, _ op.Result) time.Duration {
				if isRenew(cmd) {
					return 4 * time.Second
				}
				return 2 * time.Millisecond
			}
		})

		time.Sleep(5 * time.Second)
		if c.legion.IsLord() {
			t.Error("still lord after replies older than L - G")
		}
	})
}

// Scenario 6: commands of a deposed raft leader commit late.
func TestStaleCommandsOfDeposedLeaderAreRefused(t *testing.T) {
	bubble(t, func(t *testing.T) {
		w, _, b, c := newThreeNodes(t)
		w.wantLord(c, 3*time.Second)
		seen := c.fsm.State("blue")
		time.Sleep(2 * time.Second)
		if r := w.inject(lord.Expire("blue", seen.Epoch, seen.RenewIndex)); r.Code != op.Refused {
			t.Errorf("Expire of an older renewal: %+v, want refused", r)
		}

		for name, cmd := range map[string][]byte{
			"grant of the first vacancy": lord.Grant("blue", b.id, b.incarnation, 0, b.cfg.Timing),
			"grant of a later vacancy":   lord.Grant("blue", b.id, b.incarnation, seen.RenewIndex, b.cfg.Timing),
			"handover of another epoch":  lord.Handover("blue", seen.Epoch+1, b.id),
			"revoke without handover":    lord.Revoke("blue", seen.Epoch),
		} {
			if r := w.inject(cmd); r.Code != op.Refused {
				t.Errorf("%s: %+v, want refused", name, r)
			}
		}
		w.wantStableLord(c, 10*time.Second)
	})
}

// Scenario 7: each voter has a different lease timing in its configuration.
func TestLeaseTimingComesFromGrant(t *testing.T) {
	bubble(t, func(t *testing.T) {
		w := newTestCluster(t)
		long := func(c *Config) {
			c.Timing.Lease, c.Timing.Soft, c.Timing.MaxDrift, c.PreemptDelay = 12*time.Second, 3*time.Second, 0.05, time.Second
		}
		slow := func(c *Config) { c.Timing.Renew, c.PreemptDelay = 800*time.Millisecond, time.Second }
		a, b, c := w.add(nodeA, 10, long), w.add(nodeB, 20), w.add(nodeC, 30, slow)
		w.wantLord(c, 3*time.Second)
		if got := c.starter.started()[0].spec.Timing; got != a.cfg.Timing {
			t.Errorf("the workload was started with %+v, want the granter's %+v", got, a.cfg.Timing)
		}

		w.group.transfer(b) // b is configured with a 5 s lease, but the grant has 12 s
		start := time.Now()
		w.isolate(c)
		w.group.transfer(b)
		w.wantLord(b, 15*time.Second)
		if d := time.Since(start); d < 11*time.Second {
			t.Errorf("next lord after %v: the grant's lease is 12 s", d)
		}
	})
}

// Scenario 8: the guardian is paused for 20 s and the lease is lost while the main process is alive.
func TestMainKillsWorkloadWhenGuardianIsPaused(t *testing.T) {
	bubble(t, func(t *testing.T) {
		w, _, b, c := newThreeNodes(t)
		c.starter.set(func() { c.starter.exitDelays = []time.Duration{time.Hour} })
		w.wantLord(c, 3*time.Second)
		c.starter.setRunning(false)
		w.isolate(c)
		w.wantLord(b, 7*time.Second)
		time.Sleep(15 * time.Second)
		c.starter.setRunning(true)
		w.heal()
		w.wantLord(c, 20*time.Second)
	})
}

// Scenario 12: the guardian receives no deadline extensions and exits while the main process keeps renewing.
func TestGuardianExitEndsEpoch(t *testing.T) {
	bubble(t, func(t *testing.T) {
		w, _, _, c := newThreeNodes(t)
		c.starter.set(func() { c.starter.dropExtensions = true })
		w.wantLord(c, 3*time.Second)
		epoch := c.fsm.State("blue").Epoch
		time.Sleep(4 * time.Second) // L - G = 3.5 s

		if s := c.fsm.State("blue"); s.Epoch == epoch && s.Phase != lord.Vacant {
			t.Fatalf("epoch %d continues without its workload: %+v", epoch, s)
		}
		c.starter.set(func() { c.starter.dropExtensions = false })
		time.Sleep(5 * time.Second)
		w.wantStableLord(c, 10*time.Second)
	})
}

// Scenario 13: a daemon ignores SIGTERM at the soft deadline, just as renewals succeed again.
func TestSoftDeadlineIsFinal(t *testing.T) {
	bubble(t, func(t *testing.T) {
		w, _, _, c := newThreeNodes(t)
		c.starter.set(func() { c.starter.exitDelays = []time.Duration{time.Hour} })
		w.wantLord(c, 3*time.Second)
		epoch := c.fsm.State("blue").Epoch
		var silent atomic.Bool
		silent.Store(true)
		w.set(func() { c.filter = func(cmd []byte) bool { return !isRenew(cmd) || !silent.Load() } })
		for c.legion.IsLord() {
			time.Sleep(10 * time.Millisecond)
		}

		lost := time.Now()
		silent.Store(false)
		for w.epochAlive(epoch) {
			time.Sleep(5 * time.Millisecond)
		}

		n := c.cfg.Timing
		if d := time.Since(lost); d > n.Soft-n.Kill+50*time.Millisecond {
			t.Errorf("killed %v after the soft deadline, want %v", d, n.Soft-n.Kill)
		}
		time.Sleep(2 * time.Second)
		if s := c.fsm.State("blue"); s.Epoch == epoch {
			t.Errorf("epoch %d has not ended: %+v", epoch, s)
		}
	})
}

func (c *testCluster) epochAlive(epoch uint64) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.alive[epoch] > 0
}

// Scenario 14: a handover with a daemon that needs 8 s to exit, and one with a daemon that never exits.
func TestHandoverWaitsForDaemonExit(t *testing.T) {
	bubble(t, func(t *testing.T) {
		w, _, b, c := newThreeNodes(t)
		c.starter.set(func() { c.starter.exitDelays = []time.Duration{8 * time.Second} })
		w.wantLord(c, 3*time.Second)
		start := time.Now()
		c.legion.Drain(true)

		w.wantLord(b, 9*time.Second)
		if d := time.Since(start); d < 8*time.Second {
			t.Errorf("next lord after %v, the daemon needs 8 s", d)
		}
	})

	bubble(t, func(t *testing.T) {
		w, _, b, c := newThreeNodes(t)
		c.starter.set(func() { c.starter.exitDelays = []time.Duration{time.Hour} })
		w.wantLord(c, 3*time.Second)
		c.starter.setRunning(false) // the guardian never receives the stop request
		epoch := c.fsm.State("blue").Epoch
		start := time.Now()
		c.legion.Drain(true)
		for w.epochAlive(epoch) {
			time.Sleep(20 * time.Millisecond)
		}

		n := c.cfg.Timing
		if d := time.Since(start); d < n.StopGrace || d > n.StopGrace+lease.RevokeMargin+n.Lease {
			t.Errorf("killed after %v, want it revoked at %v and killed within a lease", d, n.StopGrace+lease.RevokeMargin)
		}
		c.starter.setRunning(true)
		w.wantLord(b, 6*time.Second)
	})
}

// Scenario 15: the lord is also the raft leader, so its death requires an election. The release ticket makes a voter
// start it immediately.
func TestTicketTriggersElectionWhenLordWasLeader(t *testing.T) {
	bubble(t, func(t *testing.T) {
		w, _, b, c := newThreeNodes(t)
		w.wantLord(c, 3*time.Second)
		w.group.transfer(c)
		w.group.setElectionTime(4 * time.Second) // the ticket must be faster than a normal election
		time.Sleep(time.Second)
		c.kill()
		w.wantLord(b, time.Second)
	})

	bubble(t, func(t *testing.T) { // an election is already in progress
		w, a, b, c := newThreeNodes(t)
		w.wantLord(c, 3*time.Second)
		w.group.setElectionTime(1500 * time.Millisecond)
		w.group.transfer(a)
		w.group.nodeLost(a.id)
		c.kill()
		w.wantLord(b, 2*time.Second)
	})
}

// Scenario 16: gossip still reports the dead lord as alive, and it has the highest valor.
func TestDeadIncarnationIsNotGranted(t *testing.T) {
	bubble(t, func(t *testing.T) {
		w, a, b, c := newThreeNodes(t)
		w.wantLord(c, 3*time.Second)
		w.set(func() { c.deathUndetected = true })
		c.kill()
		w.wantLord(b, 300*time.Millisecond)
		if s := a.fsm.State("blue"); s.Dead[c.id] != c.incarnation {
			t.Errorf("dead = %v, want incarnation %d of c", s.Dead, c.incarnation)
		}
	})
}

// Scenario 17: the lease is offered to a node that does not accept it.
func TestUnacceptedOfferGoesToNextCandidate(t *testing.T) {
	bubble(t, func(t *testing.T) {
		w := newTestCluster(t)
		w.add(nodeA, 10)
		b := w.add(nodeB, 20)
		c := w.add(nodeC, 30)
		w.set(func() { c.filter = func(cmd []byte) bool { return !isRenew(cmd) } })
		time.Sleep(1100 * time.Millisecond)
		w.wantLord(b, time.Second)
	})
}

// Scenario 18: raft leadership changes constantly, including to a node that has just installed a snapshot.
func TestLeaderChangesKeepEpoch(t *testing.T) {
	bubble(t, func(t *testing.T) {
		w, a, b, c := newThreeNodes(t)
		w.wantLord(c, 3*time.Second)
		epoch := c.fsm.State("blue").Epoch
		for i := range 60 {
			w.group.transfer([]*testNode{a, b, c}[i%3])
			if i%7 == 0 {
				reinstallSnapshot(t, []*testNode{a, b}[i%2])
			}
			time.Sleep(500 * time.Millisecond)
		}

		if got := c.fsm.State("blue").Epoch; got != epoch || !c.legion.IsLord() {
			t.Fatalf("epoch %d became %d by leader changes alone", epoch, got)
		}

		// A new leader that starts timing after a snapshot install may wait longer, but never shorter.
		w.isolate(c)
		start := time.Now()
		time.Sleep(3 * time.Second)
		reinstallSnapshot(t, b)
		w.group.transfer(b)

		w.wantLord(b, 9*time.Second)
		if d := time.Since(start); d < c.cfg.Timing.Lease-c.cfg.Timing.Renew {
			t.Errorf("next lord after %v", d)
		}
	})
}

// Scenario 18 with a changing lord: handovers, releases and grants coincide with leader changes, and some of the new
// leaders have just installed a snapshot.
func TestHandoverSucceedsDuringLeaderChanges(t *testing.T) {
	bubble(t, func(t *testing.T) {
		w, a, b, c := newThreeNodes(t, func(c *Config) { c.PreemptDelay = 0 })
		w.wantLord(c, 3*time.Second)
		ended := make(chan struct{})
		w.runs.Go(func() {
			r := rand.New(rand.NewPCG(18, 18))
			for i := 0; ; i++ {
				select {
				case <-ended:
					return
				case <-time.After(time.Duration(1+r.IntN(60)) * time.Millisecond):
				}

				n := []*testNode{a, b, c}[r.IntN(3)]
				if i%5 == 0 {
					reinstallSnapshot(t, n)
				}
				w.group.transfer(n)
			}
		})

		start := len(w.group.log())
		for range 15 {
			c.legion.Drain(true)
			w.wantLord(b, 2*time.Second)
			c.legion.Drain(false)
			w.wantLord(c, 2*time.Second)
		}

		close(ended)
		kinds := map[byte]int{}
		for _, e := range w.group.log()[start:] {
			kinds[e[1]]++
		}
		if kinds[kindGrant] < 30 || kinds[kindRelease] < 30 || kinds[kindHandover] < 30 {
			t.Errorf("entries by kind: %v, want 30 grants, releases and handovers at least", kinds)
		}
	})
}

func reinstallSnapshot(t *testing.T, n *testNode) {
	n.mu.Lock()
	defer n.mu.Unlock()
	var b bytes.Buffer
	if err := n.fsm.Snapshot()(&b); err != nil {
		t.Fatal(err)
	}
	adopt, err := n.fsm.Restore(&b)
	if err != nil {
		t.Fatal(err)
	}
	adopt()
}

// Scenario 19: the lord's machine reboots, and the new incarnation releases the old one's lease.
func TestRebootReleasesTheOldEpoch(t *testing.T) {
	bubble(t, func(t *testing.T) {
		w, _, b, c := newThreeNodes(t)
		w.wantLord(c, 3*time.Second)
		c.crash()
		time.Sleep(500 * time.Millisecond)
		start := time.Now()
		c.start()
		for !b.legion.IsLord() && !c.legion.IsLord() {
			time.Sleep(5 * time.Millisecond)
		}

		if d := time.Since(start); d > 1500*time.Millisecond {
			t.Errorf("next lord %v after the reboot", d)
		}
		time.Sleep(20 * time.Second)
		w.wantLord(c, time.Second)
	})
}

// Scenario 20: duplicates of a dead incarnation's renewals keep arriving.
func TestDuplicateRenewalsDoNotDelayExpiry(t *testing.T) {
	bubble(t, func(t *testing.T) {
		w, _, b, c := newThreeNodes(t)
		w.wantLord(c, 3*time.Second)
		time.Sleep(2 * time.Second)
		s := c.fsm.State("blue")
		c.crash()

		for range 55 {
			for seq := range s.RenewSeq {
				w.inject(lord.Renew(c.id, c.incarnation, lord.Renewal{Legion: "blue", Epoch: s.Epoch, Seq: seq + 1}))
			}
			time.Sleep(100 * time.Millisecond)
		}
		w.wantLord(b, 500*time.Millisecond)
	})
}

// Scenario 23: clock rates at their limits, and one clock slewed by 8 %.
func TestLeaseIsSafeUnderWorstCaseClockDrift(t *testing.T) {
	for name, rates := range map[string][2][3]float64{ // boot, monotonic and raw rates of the holder, then of the other nodes
		"slow holder, fast granter":     {{0.99, 0.99, 0.99}, {1.01, 1.01, 1.01}},
		"fast holder, slow granter":     {{1.01, 1.01, 1.01}, {0.99, 0.99, 0.99}},
		"holder's boot slewed down":     {{0.92, 0.92, 0.99}, {1.01, 1.01, 1.01}},
		"granter's mono slewed up":      {{0.99, 0.99, 0.99}, {1.08, 1.08, 1.01}},
		"granter's raw clock 20 % fast": {{0.99, 0.99, 0.99}, {1.01, 1.01, 1.2}},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				w, a, b, c := newThreeNodes(t)
				for n, r := range map[*testNode][3]float64{c: rates[0], a: rates[1], b: rates[1]} {
					n.clock.mu.Lock()
					n.clock.boot, n.clock.mono, n.clock.raw = r[0], r[1], r[2]
					n.clock.mu.Unlock()
				}

				c.starter.set(func() { c.starter.exitDelays = []time.Duration{time.Hour} })
				w.wantLord(c, 3*time.Second)
				for range 3 {
					w.isolate(c)
					w.wantLord(b, 8*time.Second)
					w.heal()
					w.wantLord(c, time.Minute) // each loss lengthens the preempt delay
				}
			})
		})
	}
}

// Scenario 27: only the link between the holder and the raft leader is partitioned, in one or both directions.
func TestLordSurvivesPartitionFromLeaderOnly(t *testing.T) {
	for name, cut := range map[string]func(w *testCluster, a, c *testNode){
		"holder to leader": func(w *testCluster, a, c *testNode) { w.partition(c, a) },
		"leader to holder": func(w *testCluster, a, c *testNode) { w.partition(a, c) },
		"both":             func(w *testCluster, a, c *testNode) { w.partition(a, c); w.partition(c, a) },
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				w, a, _, c := newThreeNodes(t)
				w.wantLord(c, 3*time.Second)
				cut(w, a, c)
				epoch := c.fsm.State("blue").Epoch

				for range 300 {
					time.Sleep(100 * time.Millisecond)
					if !c.legion.IsLord() || c.legion.lease.Load().Epoch != epoch {
						t.Fatal("lordship lost")
					}
				}
			})
		})
	}
}
