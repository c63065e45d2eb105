package legion

import (
	"bytes"
	"errors"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cohortd/cohort/cachefsm/lord"
)

var crashLoop = Health{Daemons: DaemonsFailed, Reason: "web exited 3 times"}

func (n *testNode) setHealth(h Health) { n.health.Store(&h) }

func (n *testNode) reportHealth(uint64) Health {
	if h := n.health.Load(); h != nil {
		return *h
	}
	return Health{}
}

func (n *testNode) operator() Operator {
	return Operator{Legion: "blue", Control: n.control(), State: n.state}
}

// seen returns the member o in the view of n.
func (n *testNode) seen(o *testNode) Member {
	m, _ := n.legion.View().Member(o.id)
	return m
}

func shortPreemptDelay(c *Config) { c.PreemptDelay = time.Second }

// newHeldDownCluster returns three nodes in which b has just replaced c, whose daemon failed. The daemon would work now.
func newHeldDownCluster(t *testing.T) (w *testCluster, a, b, c *testNode) {
	w, a, b, c = newThreeNodes(t, shortPreemptDelay)
	w.wantLord(c, 3*time.Second)
	c.setHealth(crashLoop)
	w.wantLord(b, time.Second)
	c.setHealth(Health{})
	return w, a, b, c
}

func TestHeldDownNodeDoesNotPreemptButFillsVacancy(t *testing.T) {
	bubble(t, func(t *testing.T) {
		w, a, b, c := newHeldDownCluster(t)
		w.wantStableLord(b, 10*time.Second)
		c.upgrade(0) // a reload does not restart the hold-down
		w.wantStableLord(b, 18*time.Second)
		if !a.seen(c).HeldDown {
			t.Error("c is not held down after 28 s")
		}
		w.wantStableLord(b, 4*time.Second)

		c.stop()
		c.start() // a restart neither repeats the hold-down nor deletes its record
		w.wantStableLord(b, 5*time.Second)
		if m := a.seen(c); m.HeldDown || !m.WasHeldDown {
			t.Errorf("after the hold-down, c is %+v", m)
		}
		b.kill()
		w.wantLord(c, 2*time.Second)
	})
}

func TestHeldDownNodeRanksLastAtVacancy(t *testing.T) {
	bubble(t, func(t *testing.T) {
		w, a, b, c := newHeldDownCluster(t)
		b.legion.Drain(true)
		w.wantLord(a, time.Second)
		a.legion.Drain(true)
		w.wantLord(c, time.Second)
	})
}

// The failure is often over when its hold-down is committed, because the lord has already stopped its daemons.
func TestHoldDownLogsTheFailureThatCausedIt(t *testing.T) {
	bubble(t, func(t *testing.T) {
		w, _, _, c := newThreeNodes(t, shortPreemptDelay)
		var logs bytes.Buffer
		c.stop()
		c.logHandler = slog.NewTextHandler(&logs, nil)
		c.start()
		w.wantLord(c, 10*time.Second)

		holdDown := lord.StartHoldDown("blue", c.state("blue").Epoch, 1, false)
		w.set(func() {
			c.filter = func(cmd []byte) bool {
				if bytes.Equal(cmd, holdDown) {
					c.setHealth(Health{Daemons: DaemonsStarting})
				}
				return true
			}
		})
		c.setHealth(crashLoop)
		time.Sleep(2 * time.Second)
		c.stop()

		if want := `duration=30s count=1 reason="web exited 3 times"`; !strings.Contains(logs.String(), want) {
			t.Errorf("the log lacks %s:\n%s", want, &logs)
		}
	})
}

func TestClearLetsHeldDownNodePreempt(t *testing.T) {
	bubble(t, func(t *testing.T) {
		w, a, _, c := newHeldDownCluster(t)
		if err := a.operator().Clear(t.Context()); err != nil {
			t.Fatal(err)
		}
		w.wantLord(c, 2*time.Second)
	})
}

// Each node is tried once. The last one stays lord until the hold-down of another has ended.
func TestDaemonFailingEverywhereLeavesNoVacancy(t *testing.T) {
	bubble(t, func(t *testing.T) {
		w, a, b, c := newThreeNodes(t, shortPreemptDelay)
		for _, n := range w.list() {
			n.setHealth(crashLoop)
		}
		w.wantLord(a, 4*time.Second)
		w.wantStableLord(a, 28*time.Second)

		for _, n := range w.list() {
			if got := n.legion.View().Unhealthy(); got != crashLoop.Reason || n.legion.IsHealthyLord() {
				t.Errorf("%s: Unhealthy = %q, IsHealthyLord = %t", n.id[:1], got, n.legion.IsHealthyLord())
			}
		}

		w.wantLord(c, 3*time.Second)
		w.wantLord(b, 2*time.Second)
		w.wantStableLord(b, 28*time.Second)
		if got := a.state("blue").Standing.HoldDowns[c.id]; got.Count != 2 || !got.Active {
			t.Errorf("hold-down of c = %+v, want the second one", got)
		}

		b.setHealth(Health{}) // a lord that recovers stays, although the hold-down of a ends
		w.wantStableLord(b, 5*time.Second)
		if got := a.legion.View().Unhealthy(); got != "" || !b.legion.IsHealthyLord() || a.seen(b).HeldDown {
			t.Errorf("after the recovery, Unhealthy = %q and b is %+v", got, a.seen(b))
		}
	})
}

func TestDaemonThatStaysDownIsReportedWithoutFailover(t *testing.T) {
	bubble(t, func(t *testing.T) {
		w, a, _, c := newThreeNodes(t, func(*Config) {})
		w.wantLord(c, 3*time.Second)
		for _, reason := range []string{"daemon d: not running", ""} {
			c.setHealth(Health{Daemons: DaemonsStarting, Reason: reason})
			w.wantStableLord(c, 3*time.Second)
			if got := a.legion.View().Unhealthy(); got != reason {
				t.Errorf("Unhealthy = %q, want %q", got, reason)
			}
		}
	})
}

func TestNoFailoverKeepsFailingLord(t *testing.T) {
	bubble(t, func(t *testing.T) {
		w, a, _, c := newThreeNodes(t, func(c *Config) { c.NoFailover = true })
		c.setHealth(crashLoop)
		w.wantLord(c, 3*time.Second)
		w.wantStableLord(c, 3*time.Second)
		if a.legion.View().Unhealthy() == "" || len(a.state("blue").Standing.HoldDowns) > 0 {
			t.Errorf("Unhealthy = %q with %+v, want a reason and no hold-down", a.legion.View().Unhealthy(), a.state("blue").Standing)
		}
	})
}

func TestFailingCheckHandsOverOnlyToHealthyMember(t *testing.T) {
	bubble(t, func(t *testing.T) {
		failing := Health{CheckFailing: true}
		w, a, b, c := newThreeNodes(t, func(c *Config) { c.NoPreempt, c.Quorum = true, 3 }) // failing members must still vote
		w.wantLord(c, 3*time.Second)
		b.setHealth(failing)
		c.setHealth(failing)
		w.wantLord(a, time.Second)
		a.setHealth(failing)
		w.wantStableLord(a, 7*time.Second)
		b.setHealth(Health{})
		w.wantLord(b, time.Second)
	})
}

func TestCheckThatFailsOnlyOnTheLordIsDamped(t *testing.T) {
	for _, noFailover := range []bool{false, true} {
		bubble(t, func(t *testing.T) {
			w, a, b, c := newThreeNodes(t, shortPreemptDelay, func(c *Config) { c.NoFailover = noFailover })
			failOver := func(from, to *testNode) {
				time.Sleep(time.Second)
				from.setHealth(Health{CheckFailing: true})
				w.wantLord(to, time.Second)
				from.setHealth(Health{})
			}

			w.wantLord(c, 3*time.Second)
			a.legion.SetValor(0)
			for range maxFallbackHoldDowns {
				failOver(c, b)
				failOver(b, c)
			}
			failOver(c, b)

			b.setHealth(Health{CheckFailing: true})
			w.wantStableLord(b, firstHoldDown+2*time.Second)
			if got := a.state("blue").Standing.HoldDowns[c.id]; got.Count != 4 || !got.Active {
				t.Errorf("hold-down of c = %+v, want the fourth one", got)
			}
		})
	}
}

func TestLordStaysIfCheckFailsOnAllMembersTogether(t *testing.T) {
	bubble(t, func(t *testing.T) {
		const skew = 250 * time.Millisecond
		w, a, b, c := newThreeNodes(t)
		w.wantLord(c, 3*time.Second)
		a.legion.SetValor(0)

		c.setHealth(Health{CheckFailing: true})
		w.wantStableLord(c, skew)
		b.setHealth(Health{CheckFailing: true})
		w.wantStableLord(c, 10*time.Second)

		b.setHealth(Health{})
		w.wantStableLord(c, skew)
		c.setHealth(Health{})
		w.wantStableLord(c, 10*time.Second)
	})
}

func TestFailedDaemonsRuleOutFallback(t *testing.T) {
	failing := Health{CheckFailing: true}
	for name, tc := range map[string]struct {
		former []Health
		lord   Health
	}{
		"before the check": {[]Health{crashLoop, {}, failing}, failing},
		"after the check":  {[]Health{failing, {CheckFailing: true, Daemons: DaemonsFailed}, failing}, failing},
		"on the new lord":  {[]Health{failing}, crashLoop},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				w, a, b, c := newThreeNodes(t)
				a.legion.SetValor(0)
				b.setHealth(failing)
				w.wantLord(c, 3*time.Second)

				for _, h := range tc.former {
					c.setHealth(h)
					time.Sleep(time.Second)
				}
				b.setHealth(Health{})
				w.wantLord(b, time.Second)

				c.setHealth(Health{})
				b.setHealth(tc.lord)
				w.wantStableLord(b, 3*time.Second)
			})
		})
	}
}

func TestStandbyForgetsOnlyHoldDownsForChecks(t *testing.T) {
	for _, checkOnly := range []bool{false, true} {
		k := standingKeeper{failover: true, first: firstHoldDown, limit: maxHoldDown}
		s, self := heldBy("b", lord.Held), liveMember("c", 30)
		for _, step := range []struct {
			at                   time.Duration
			active, failing, due bool
		}{
			{at: 0, active: true},
			{at: firstHoldDown},
			{at: firstHoldDown + forgetAfter - 1},
			{at: firstHoldDown + forgetAfter, due: true},
			{at: time.Hour, failing: true},
			{at: 2 * time.Hour},
			{at: 2*time.Hour + forgetAfter, due: true},
		} {
			s.Standing.HoldDowns = map[string]lord.HoldDown{"c": {Count: 1, Epoch: 6, Active: step.active, CheckOnly: checkOnly}}
			self.Health.CheckFailing = step.failing
			k.observe(readingAt(step.at), s, &self)
			cmd := k.decide(readingAt(step.at), s, self, nil)
			if slices.Equal(cmd, lord.ClearStanding("blue", "c")) != (checkOnly && step.due) {
				t.Errorf("CheckOnly %t, after %v: command %x", checkOnly, step.at, cmd)
			}
		}
	}
}

func TestHandoverOfWaitingDrainYieldsToNewJob(t *testing.T) {
	policy := testPolicy()
	policy.jobsRunning = func(uint64) bool { return false }
	g, s := newGranter(policy), heldBy("b", lord.Held)
	sent := announcement{valor: 20, flags: flagDraining | flagFinishesJobs}
	received, _ := decodeAnnouncement(sent.encode())

	g.observe(readingAt(0), s, []Member{received.toMember("b", s.Incarnation)}, "a")
	if p, ok := g.decide(readingAt(0), s); !ok || !slices.Equal(p.cmd, lord.Preempt("blue", s.Epoch, "")) {
		t.Errorf("proposal %+v, want one that is refused while a job runs", p)
	}
}

func TestLordWhoseDaemonRunsAgainStaysUntilNextFailure(t *testing.T) {
	bubble(t, func(t *testing.T) {
		w, a, b, c := newHeldDownCluster(t)
		a.legion.Drain(true)
		time.Sleep(time.Second)
		b.setHealth(crashLoop)
		w.wantStableLord(b, time.Second)

		b.setHealth(Health{Daemons: DaemonsStarting, Reason: crashLoop.Reason})
		w.wantStableLord(b, firstHoldDown+2*time.Second)
		if got := a.legion.View().Unhealthy(); got != crashLoop.Reason {
			t.Errorf("Unhealthy = %q before the run has proved stable", got)
		}
		b.setHealth(crashLoop)
		w.wantLord(c, time.Second)
	})
}

func TestStepDownToUnnoticedDeadMemberNamesNewLord(t *testing.T) {
	bubble(t, func(t *testing.T) {
		w, a, b, c := newThreeNodes(t)
		w.wantLord(c, 3*time.Second)
		w.group.transfer(a)
		if err := a.operator().StepDown(t.Context(), a.id); err != nil {
			t.Fatal(err)
		}

		time.Sleep(time.Second)
		w.set(func() { c.deathUndetected = true })
		c.kill()
		err := a.operator().StepDown(t.Context(), c.id)
		if other, ok := errors.AsType[*OtherLordError](err); !ok || other.Lord != b.id {
			t.Errorf("StepDown = %v, want an error that names b as lord", err)
		}
	})
}

func TestStepDownHoldsUntilLordFails(t *testing.T) {
	bubble(t, func(t *testing.T) {
		w, a, b, c := newThreeNodes(t, shortPreemptDelay)
		w.wantLord(c, 3*time.Second)
		if err := a.operator().StepDown(t.Context(), ""); err != nil {
			t.Fatal(err)
		}
		w.wantLord(b, 100*time.Millisecond)
		w.wantStableLord(b, stepDownCooldown+3*time.Second)

		a.setHealth(Health{CheckFailing: true})
		time.Sleep(time.Second)
		if err := c.operator().StepDown(t.Context(), a.id); !errors.Is(err, ErrNoSuccessor) {
			t.Errorf("StepDown to an unhealthy member = %v, want %v", err, ErrNoSuccessor)
		}
		a.setHealth(Health{})
		w.wantStableLord(b, 3*time.Second) // the refused step-down changed nothing

		a.setApplyDelay(200 * time.Millisecond) // c must not take over before a announces that it was chosen
		w.group.transfer(c)
		if err := c.operator().StepDown(t.Context(), a.id); err != nil {
			t.Fatal(err)
		}
		w.wantLord(a, time.Second)
		w.wantStableLord(a, 3*time.Second)

		a.kill()
		w.wantLord(c, 2*time.Second)
		a.start()
		w.wantStableLord(c, 3*time.Second)
		if got := c.state("blue").Standing.Preferred; got != "" {
			t.Errorf("%s is still preferred after it failed", got)
		}
	})
}

func TestHoldDownDoublesUpToLimit(t *testing.T) {
	for count, want := range map[uint64]time.Duration{1: 30 * time.Second, 2: time.Minute, 5: 8 * time.Minute, 6: 15 * time.Minute, lord.MaxHoldDownCount: 15 * time.Minute} {
		k := standingKeeper{failover: true, first: firstHoldDown, limit: maxHoldDown}
		s := heldBy("b", lord.Held)
		s.Standing.HoldDowns = map[string]lord.HoldDown{"c": {Count: count, Epoch: 6, Active: true}}
		for _, at := range []time.Duration{0, want - 1, want} {
			self := liveMember("c", 30)
			if k.observe(readingAt(at), s, &self); self.HeldDown != (at < want) {
				t.Errorf("hold-down %d after %v: HeldDown = %t", count, at, self.HeldDown)
			}
		}
	}
}

func TestHealthyLordForgetsItsHoldDowns(t *testing.T) {
	k := standingKeeper{failover: true, first: firstHoldDown, limit: maxHoldDown}
	s, self := heldBy("c", lord.Held), liveMember("c", 30)
	s.Standing.HoldDowns, self.Lord = map[string]lord.HoldDown{"c": {Count: 3, Epoch: 6}}, true
	for _, at := range []time.Duration{0, forgetAfter - 1, forgetAfter} {
		k.observe(readingAt(at), s, &self)
		if cmd := k.decide(readingAt(at), s, self, nil); slices.Equal(cmd, lord.ClearStanding("blue", "c")) != (at == forgetAfter) {
			t.Errorf("after %v: command %x", at, cmd)
		}
	}
}

// preemptObserver drives the granter of one node while b is lord and c has the highest valor.
type preemptObserver struct {
	*granter
	self string
	now  time.Duration
}

func newPreemptObserver(self string) *preemptObserver {
	policy := testPolicy()
	policy.maxPreemptDelay = maxPreemptDelay
	return &preemptObserver{granter: newGranter(policy), self: self}
}

// run observes for the duration d, with c connected or cut off. It returns when a handover was first due, or d.
func (o *preemptObserver) run(d time.Duration, cutOff bool) time.Duration {
	s := heldBy("b", lord.Held)
	for elapsed := time.Duration(0); elapsed < d; elapsed += time.Second {
		members := []Member{liveMember("a", 10), liveMember("b", 20), liveMember("c", 30)}
		for i, m := range members {
			members[i].Fresh = !cutOff || (m.ID == "c") == (o.self == "c")
		}
		o.now += time.Second
		o.leaderless, s.RenewIndex = cutOff && o.self == "c", uint64(o.now)
		o.observe(readingAt(o.now), s, members, o.self)
		if p, _ := o.decide(readingAt(o.now), s); p.kind == "handover" && !cutOff {
			return elapsed
		}
	}
	return d
}

// The delay is the same whether the proposer is the returning node or one that stayed connected.
func TestRepeatedLossesLengthenPreemptDelay(t *testing.T) {
	for _, self := range []string{"a", "c"} {
		o := newPreemptObserver(self)
		o.run(time.Second, false)
		for _, seconds := range []time.Duration{10, 20, 40, 80, 160, 300, 300} {
			o.run(7*time.Second, true)
			if got := o.run(time.Hour, false); got != seconds*time.Second {
				t.Errorf("proposer %s: preempted after %v, want %v", self, got, seconds*time.Second)
			}
		}

		if got := o.losses.count("b"); got != 0 {
			t.Errorf("proposer %s counted %d losses of b, which stayed connected", self, got)
		}
		o.now += forgetAfter
		o.run(time.Second, false)
		o.run(7*time.Second, true)

		if got := o.run(time.Hour, false); got != 10*time.Second {
			t.Errorf("proposer %s: preempted after %v following a stable period, want 10s", self, got)
		}
	}
}

func TestAnnouncementCarriesHealth(t *testing.T) {
	for _, a := range []announcement{sampleAnnouncement, {scrollLen: maxScroll}} {
		a.health = Health{CheckFailing: true, Daemons: DaemonsFailed, Reason: "web"}
		b := a.encode()
		if got, ok := decodeAnnouncement(append(b, "a later field"...)); !ok || got.health != a.health {
			t.Errorf("decoded health %+v, want %+v", got.health, a.health)
		}
		if _, ok := decodeAnnouncement(b[:len(b)-1]); ok {
			t.Error("a truncated reason was accepted")
		}

		a.health.Reason = "x" + strings.Repeat("é", 200)
		if got, _ := decodeAnnouncement(a.encode()); got.health.Reason != a.health.Reason[:maxHealthReason-1] {
			t.Errorf("a long reason became %q", got.health.Reason)
		}
	}

	bubble(t, func(t *testing.T) {
		_, a, _, c := newHeldDownCluster(t)
		a.legion.mu.Lock()
		defer a.legion.mu.Unlock()
		if got := a.legion.memberSet.latest[mustUUID(t, c.id)].flags; got != 0x60 {
			t.Errorf("flags of a held-down member = %#x, want 0x60", got)
		}
	})
}

func TestPreemptionWaitsForJobsForAtMostAnHour(t *testing.T) {
	policy := testPolicy()
	policy.preemptDelay, policy.jobsRunning = 0, func(uint64) bool { return true }
	g, s := newGranter(policy), heldBy("b", lord.Held)
	// The hour begins when the preemption becomes due, which is when the pause ends.
	for now := time.Duration(0); now <= 3*maxJobWait; now += time.Second {
		s.RenewIndex, s.Maintenance.Paused = uint64(now), now < 2*maxJobWait
		g.observe(readingAt(now), s, []Member{liveMember("a", 10), liveMember("b", 20), liveMember("c", 30)}, "a")
		p, ok := g.decide(readingAt(now), s)
		if ok != (now == 3*maxJobWait) || ok && !slices.Equal(p.cmd, lord.Handover("blue", 7, "c")) {
			t.Fatalf("at %v: decide = %+v, %t", now, p, ok)
		}
	}
}
