package legion

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/cohortd/cohort/cachefsm/lord"
)

func TestArbiterVotesButIsNeverLord(t *testing.T) {
	bubble(t, func(t *testing.T) {
		w := newTestCluster(t)
		two := func(c *Config) { c.Quorum = 2 }
		a, b := w.add(nodeA, 0, two), w.add(nodeB, 10, two)
		w.wantLord(b, 5*time.Second)
		b.crash()
		w.wantNoLord(30*time.Second, a)
	})
}

func TestNoLordBelowQuorum(t *testing.T) {
	bubble(t, func(t *testing.T) {
		w, a, b, c := newThreeNodes(t, func(c *Config) { c.Quorum = 3 })
		w.wantLord(c, 5*time.Second)
		a.stop() // the legion loses its quorum, but raft keeps a majority
		time.Sleep(c.cfg.Timing.Lease + 3*time.Second)
		w.wantNoLord(20*time.Second, b, c)
		a.start()
		w.wantLord(c, 5*time.Second)
	})
}

func TestQuorumOfTwoFailsOverFast(t *testing.T) {
	bubble(t, func(t *testing.T) {
		w, _, b, c := newThreeNodes(t, func(c *Config) { c.Quorum = 2 })
		w.wantLord(c, 5*time.Second)
		w.set(func() { c.deathUndetected = true })
		c.kill()
		w.wantLord(b, time.Second)
	})
}

func TestHigherValorPreemptsAfterDelay(t *testing.T) {
	for name, tt := range map[string]struct {
		change   func(*Config)
		from, to time.Duration // bounds of the takeover time; zero means never
	}{
		"ten seconds":     {func(*Config) {}, 10 * time.Second, 11 * time.Second},
		"at once":         {func(c *Config) { c.PreemptDelay = 0 }, 0, 500 * time.Millisecond},
		"without preempt": {func(c *Config) { c.NoPreempt = true }, 0, 0},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				w := newTestCluster(t)
				w.add(nodeA, 10, tt.change)
				b := w.add(nodeB, 20, tt.change)
				w.wantLord(b, 3*time.Second)

				start := time.Now()
				c := w.add(nodeC, 30, tt.change)
				if tt.to == 0 {
					w.wantStableLord(b, time.Minute)
					return
				}

				w.wantLord(c, tt.to)
				if d := time.Since(start); d < tt.from {
					t.Errorf("took over after %v, want %v", d, tt.from)
				}
			})
		})
	}
}

func TestEqualValorNeverPreempts(t *testing.T) {
	bubble(t, func(t *testing.T) {
		w := newTestCluster(t)
		w.add(nodeA, 10)
		c := w.add(nodeC, 20)
		w.wantLord(c, 3*time.Second)
		w.add(nodeB, 20)
		w.wantStableLord(c, time.Minute)
		if best := c.legion.View().Best; best != nodeB {
			t.Errorf("best candidate = %s, but the test needs the new member to win the tie", best)
		}
	})
}

func TestSetValorChangesLord(t *testing.T) {
	bubble(t, func(t *testing.T) {
		w, a, b, c := newThreeNodes(t, func(c *Config) { c.PreemptDelay = 0 })
		w.wantLord(c, 3*time.Second)
		a.legion.SetValor(99)
		w.wantLord(a, 500*time.Millisecond)
		a.legion.SetValor(0)
		w.wantLord(c, 500*time.Millisecond)
		c.legion.SetValor(5)
		w.wantLord(b, 500*time.Millisecond)
	})
}

func TestDrainHandsOver(t *testing.T) {
	bubble(t, func(t *testing.T) {
		w, _, b, c := newThreeNodes(t)
		w.wantLord(c, 3*time.Second)
		c.legion.Drain(true)
		w.wantLord(b, 500*time.Millisecond)
		w.wantStableLord(b, 30*time.Second)
		c.legion.Drain(false)
		w.wantLord(c, 12*time.Second)
	})
}

func TestDrainOfOnlyMemberStopsLord(t *testing.T) {
	bubble(t, func(t *testing.T) {
		w := newTestCluster(t)
		a := w.add(nodeA, 10)
		w.wantLord(a, 3*time.Second)
		a.legion.Drain(true)
		time.Sleep(time.Second)
		w.wantNoLord(20*time.Second, a)
	})
}

func TestTemporaryStepDownHandsOverUntilCooldownEnds(t *testing.T) {
	bubble(t, func(t *testing.T) {
		w, _, b, c := newThreeNodes(t, func(c *Config) { c.PreemptDelay = 0 })
		w.wantLord(c, 3*time.Second)
		if err := b.legion.StepDownTemporarily(t.Context()); !errors.Is(err, ErrNotLord) {
			t.Errorf("StepDown on a node that is not lord: %v, want %v", err, ErrNotLord)
		}
		if err := c.legion.StepDownTemporarily(t.Context()); err != nil {
			t.Fatal(err)
		}
		w.wantLord(b, 500*time.Millisecond)
		w.wantStableLord(b, 28*time.Second)
		w.wantLord(c, 4*time.Second) // the cooldown is over
		if err := c.legion.StepDownTemporarily(t.Context()); err != nil {
			t.Fatal(err)
		}
		w.wantLord(b, 500*time.Millisecond)
		c.legion.SetValor(30)
		w.wantLord(c, 500*time.Millisecond)
	})
}

func TestTemporaryStepDownFailsWithoutSuccessor(t *testing.T) {
	bubble(t, func(t *testing.T) {
		w := newTestCluster(t)
		a := w.add(nodeA, 10)
		w.add(nodeB, 0)
		w.wantLord(a, 3*time.Second)
		if err := a.legion.StepDownTemporarily(t.Context()); !errors.Is(err, ErrNoSuccessor) {
			t.Errorf("StepDown = %v, want %v", err, ErrNoSuccessor)
		}
		w.wantStableLord(a, 5*time.Second)
	})
}

func TestFailedLordHookSuspendsNodeWithBackoff(t *testing.T) {
	bubble(t, func(t *testing.T) {
		w, _, b, c := newThreeNodes(t, func(c *Config) { c.PreemptDelay = 0 })
		c.starter.set(func() { c.starter.lordHookFails = true })
		w.wantLord(b, 5*time.Second)
		start := time.Now()
		var gaps []time.Duration

		for len(gaps) < 3 {
			have := len(c.starter.started())
			for len(c.starter.started()) == have {
				time.Sleep(10 * time.Millisecond)
			}
			gaps = append(gaps, time.Since(start))
			w.wantLord(b, 2*time.Second)
			start = time.Now()
		}

		for i, want := range []time.Duration{3 * time.Second, 6 * time.Second, 12 * time.Second} {
			if gaps[i] < want-500*time.Millisecond || gaps[i] > want+time.Second {
				t.Errorf("suspensions %v, want about 3, 6, 12 s", gaps)
				break
			}
		}

		c.starter.set(func() { c.starter.lordHookFails = false })
		w.wantLord(c, 30*time.Second)
		w.wantStableLord(c, time.Minute)
	})
}

func TestFailedUnlordHookDelaysFailoverUntilExpiry(t *testing.T) {
	bubble(t, func(t *testing.T) {
		w, _, b, c := newThreeNodes(t)
		c.starter.set(func() { c.starter.unlordHookFails = true })
		w.wantLord(c, 3*time.Second)
		start := time.Now()
		c.legion.Drain(true)

		w.wantLord(b, 8*time.Second)
		n := c.cfg.Timing
		if d := time.Since(start); d < n.Lease-n.Renew {
			t.Errorf("next lord after %v, before the lease could expire", d)
		}
		if c.legion.Stats().Alarms != 1 {
			t.Errorf("%d alarms, want 1", c.legion.Stats().Alarms)
		}
	})
}

// If both the lord and the unlord hook of the best node fail, for example to add and remove an IP address, another node
// must become lord.
func TestNodeIsSuspendedWhenBothHooksFail(t *testing.T) {
	bubble(t, func(t *testing.T) {
		w, _, b, c := newThreeNodes(t)
		c.starter.set(func() { c.starter.lordHookFails, c.starter.unlordHookFails = true, true })
		for len(c.starter.started()) == 0 {
			time.Sleep(10 * time.Millisecond)
		}

		start := time.Now()
		w.wantLord(b, 8*time.Second)
		if d := time.Since(start); d < c.cfg.Timing.Lease-c.cfg.Timing.Renew {
			t.Errorf("next lord after %v, before the lease could expire", d)
		}
		if n := b.fsm.State("blue").Suspended[c.id]; n != 1 {
			t.Errorf("suspended %d times, want 1", n)
		}
	})
}

func TestClearEndsSuspensionOfAllMembers(t *testing.T) {
	bubble(t, func(t *testing.T) {
		w, a, b, c := newThreeNodes(t)
		setFailure := func(err error) {
			a.starter.set(func() { a.starter.startErr = err })
			b.starter.set(func() { b.starter.startErr = err })
			c.starter.set(func() { c.starter.startErr = err })
		}

		setFailure(errStartFailed)
		for start := time.Now(); a.legion.View().NextAttempt() < 20*time.Second; time.Sleep(100 * time.Millisecond) {
			if time.Since(start) > 2*time.Minute {
				t.Fatal("the backoff did not reach 20s")
			}
		}

		setFailure(nil)
		before := a.legion.View().NextAttempt()
		w.wantNoLord(5*time.Second, a, b, c)
		if v := a.legion.View(); v.NextAttempt() != before-5*time.Second || v.lastFailure != "the guardian failed to start" {
			t.Errorf("5s after a backoff of %v: %v, failure %q", before, v.NextAttempt(), v.lastFailure)
		}
		if err := (Operator{Legion: "blue", Control: a.legion.deps.Control}).Clear(t.Context()); err != nil {
			t.Fatal(err)
		}
		w.wantLord(c, 1500*time.Millisecond)
	})
}

func TestNodeIsSuspendedWhenGuardianFailsToStart(t *testing.T) {
	bubble(t, func(t *testing.T) {
		w, _, b, c := newThreeNodes(t)
		c.starter.set(func() { c.starter.startErr = errStartFailed })
		w.wantLord(b, 4*time.Second)
		if n := b.fsm.State("blue").Suspended[c.id]; n != 1 {
			t.Errorf("suspended %d times, want 1", n)
		}
	})
}

// A node with the cluster secret but a different legion secret is not a member, and its vote does not count.
func TestNodeWithWrongSecretIsNotMember(t *testing.T) {
	bubble(t, func(t *testing.T) {
		w := newTestCluster(t)
		two := func(c *Config) { c.Quorum = 2 }
		a := w.add(nodeA, 10, two)
		c := w.add(nodeC, 30, two, func(c *Config) { c.Secret = "a guess" })
		w.wantNoLord(20*time.Second, a, c)
		if n := len(a.legion.View().Members); n != 1 {
			t.Errorf("%d members, want 1", n)
		}
		if a.legion.Stats().Rejected.Foreign == 0 {
			t.Error("no announcement was counted as refused")
		}

		b := w.add(nodeB, 5, two)
		w.wantLord(a, 5*time.Second)
		w.wantNoLord(5*time.Second, b, c)
	})
}

func TestNoGrantWithoutAnnouncements(t *testing.T) {
	bubble(t, func(t *testing.T) {
		w := newTestCluster(t)
		a := w.add(nodeA, 0) // the raft leader, and an arbiter
		w.mute = true
		b, c := w.add(nodeB, 20), w.add(nodeC, 30)
		w.wantNoLord(20*time.Second, a, b, c)
		b.mute(false)
		w.wantLord(b, 4*time.Second)
	})
}

func TestSecretRotationKeepsMembership(t *testing.T) {
	bubble(t, func(t *testing.T) {
		w, a, b, c := newThreeNodes(t, func(c *Config) { c.Quorum = 2 })
		w.wantLord(c, 5*time.Second)
		for _, secrets := range [][2]string{{"a secret of the legion", "the next"}, {"the next", "a secret of the legion"}, {"the next", ""}} {
			for _, n := range []*testNode{a, b} {
				n.stop()
				n.cfg.Secret, n.cfg.OldSecret = secrets[0], secrets[1]
				n.start()
				w.group.transfer(n)
				time.Sleep(2 * time.Second)
				if secrets[1] != "" && len(n.legion.View().Members) != 3 {
					t.Fatalf("%d members with secrets %v, want 3", len(n.legion.View().Members), secrets)
				}
			}
		}
	})
}

func TestNewEraDelaysGrantByExpiryWait(t *testing.T) {
	bubble(t, func(t *testing.T) {
		w, _, _, c := newThreeNodes(t)
		w.wantLord(c, 3*time.Second)
		before := c.fsm.State("blue")
		start := time.Now()
		w.inject(lord.NewEra(1234))
		time.Sleep(100 * time.Millisecond)

		if c.legion.IsLord() {
			t.Error("still lord in a new era")
		}
		w.wantLord(c, 10*time.Second)
		if d := time.Since(start); d < before.Timing.ExpiryWait() {
			t.Errorf("granted %v after the new era began, want W = %v at least", d, before.Timing.ExpiryWait())
		}
		if s := c.fsm.State("blue"); s.Epoch <= before.Epoch || !s.GrantedInEra() {
			t.Errorf("epoch %x after %x, want one of the new era", s.Epoch, before.Epoch)
		}
		w.wantStableLord(c, 10*time.Second)
	})
}

func TestLordshipContextIsCanceledAtSoftDeadline(t *testing.T) {
	bubble(t, func(t *testing.T) {
		w, _, b, c := newThreeNodes(t)
		w.wantLord(c, 3*time.Second)
		ctx, epoch, ok := c.legion.Lordship()
		if !ok || c.legion.AssertLord(epoch) != nil || c.legion.AssertLord(epoch+1) == nil {
			t.Fatalf("Lordship = %d, %v", epoch, ok)
		}
		if _, _, ok := b.legion.Lordship(); ok {
			t.Error("Lordship succeeded on b, which is not lord")
		}

		w.isolate(c)
		start := time.Now()
		<-ctx.Done()
		n := c.cfg.Timing
		if d := time.Since(start); d > n.Lease-n.Soft+10*time.Millisecond {
			t.Errorf("the context was canceled after %v, want %v at most", d, n.Lease-n.Soft)
		}
		if v := c.legion.View(); v.ValidFor(c.clock.Now()) != 0 {
			t.Errorf("ValidFor = %v after the lease was lost", v.ValidFor(c.clock.Now()))
		}
	})
}

func TestNodeHooksRunInOrder(t *testing.T) {
	bubble(t, func(t *testing.T) {
		var got []string
		hook := func(_ context.Context, command string, env []string) error {
			line := command
			for _, e := range env {
				if name, ok := strings.CutPrefix(e, "COHORT_MEMBER_NAME="); ok {
					line += " " + name
				}
			}

			got = append(got, line)
			if command == "slow" {
				time.Sleep(10 * time.Second) // a slow hook must not block the lease protocol
			}
			return nil
		}

		w := newTestCluster(t)
		a := w.add(nodeA, 10, func(c *Config) {
			c.Setup, c.Join, c.Death = []string{"slow", "setup"}, []string{"join"}, []string{"death"}
			c.NodeJoined, c.NodeLeft = []string{"joined"}, []string{"left"}
		}, func(*Config) {})

		a.stop()
		a.hook = hook
		got = nil
		a.start()
		w.wantLord(a, 3*time.Second)

		b := w.add(nodeB, 5)
		time.Sleep(12 * time.Second)
		w.set(func() { b.deathUndetected = true }) // its leaving announcement arrives before failure detection
		b.stop()
		time.Sleep(time.Second)
		a.stop()

		if want := "slow,setup,join,joined b,left b,death"; strings.Join(got, ",") != want {
			t.Errorf("hooks ran: %v, want %s", got, want)
		}
	})
}

func TestShutdownIsPromptWhenAloneOrPartitioned(t *testing.T) {
	bubble(t, func(t *testing.T) {
		w := newTestCluster(t)
		a := w.add(nodeA, 10)
		w.wantLord(a, 3*time.Second)
		start := time.Now()
		a.stop()
		if d := time.Since(start); d > time.Second {
			t.Errorf("stopped after %v", d)
		}
	})

	bubble(t, func(t *testing.T) {
		w, _, _, c := newThreeNodes(t)
		w.wantLord(c, 3*time.Second)
		w.isolate(c)
		start := time.Now()
		c.stop()
		if d := time.Since(start); d > 4*time.Second {
			t.Errorf("stopped after %v", d)
		}
	})
}
