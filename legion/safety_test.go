package legion

import (
	"context"
	"log/slog"
	"testing"
	"time"

	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/internal/sys/clock"
	"github.com/cohortd/cohort/legion/lease"
)

const testIncarnation = 5<<32 | 1

// manualClock is a Clock that advances only when the test moves it.
type manualClock struct{ now clock.Reading }

func (c *manualClock) Now() clock.Reading { return c.now }

func (c *manualClock) add(d time.Duration) {
	c.now.Boot, c.now.Mono, c.now.Raw = c.now.Boot+d, c.now.Mono+d, c.now.Raw+d
}

type noGossip struct{}

func (noGossip) Spread(string, []byte) {}

// newIdleLegion returns a Legion on which Run is not called, so that only the test changes its state.
func newIdleLegion(t *testing.T, c clock.Clock, state func(string) lord.State) *Legion {
	t.Helper()
	cfg := Default()
	cfg.Name, cfg.Secret, cfg.Valor = "blue", "a secret of the legion", 10
	l, err := New(cfg, Deps{
		ID: nodeA, Name: "a", Incarnation: testIncarnation, Clock: c, Control: &refusingControl{}, State: state, Gossip: noGossip{}, Peers: noPeers{},
		Log: slog.New(slog.DiscardHandler),
	})
	if err != nil {
		t.Fatal(err)
	}
	return l
}

// Lordship ends even if no goroutine runs, because every query compares the lease with the clock (R10).
func TestLordshipIsComputedFromTheClock(t *testing.T) {
	c := &manualClock{}
	l := newIdleLegion(t, c, nil)
	n := lord.Defaults()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()

	l.lease.Store(&lease.Snapshot{Epoch: 7, Start: c.now, Timing: n})
	l.lordCtx.Store(&lordContext{ctx: ctx, cancel: cancel, epoch: 7})
	is := func() bool {
		_, _, ok := l.Lordship()
		asserted := l.AssertLord(7) == nil
		if is := l.IsLord(); ok != is || asserted != is {
			t.Errorf("IsLord = %t, Lordship %t, AssertLord %t", is, ok, asserted)
		}
		return l.IsLord()
	}

	if c.add(n.Lease - n.Soft - time.Nanosecond); !is() {
		t.Error("not lord just before the soft deadline")
	}
	if c.add(time.Nanosecond); is() {
		t.Error("lord at the soft deadline")
	}
	if c.add(n.Soft); is() {
		t.Error("lord when the lease is over")
	}
}

// The granter may be paused between any two lines, so it must time a renewal from after it read the state (R6).
func TestReconcileReadsClockAfterState(t *testing.T) {
	c := &manualClock{}
	var seen clock.Reading
	held := lord.State{Legion: "blue", Phase: lord.Held, Epoch: 7, Holder: nodeB, Incarnation: testIncarnation, Timing: lord.Defaults(), RenewIndex: 9}
	l := newIdleLegion(t, c, func(string) lord.State {
		c.add(20 * time.Second) // a pause during the state read
		seen = c.now
		return held
	})

	l.run.holder, l.run.granter = lease.NewHolder("blue", nodeA, testIncarnation, true), newGranter(grantPolicy{quorum: 1, announceInterval: time.Second, timing: lord.Defaults()})
	l.reconcile()
	if p, ok := l.run.granter.decide(seen, held); ok {
		t.Errorf("%s is due at the moment at which the renewal was seen", p.kind)
	}
}

// An ineligible member is not elected, even if it is the only member.
func TestElectNeverPicksIneligibleMember(t *testing.T) {
	member := Member{ID: nodeA, Incarnation: 9, Valor: 10, Alive: true, Fresh: true}
	if best, _ := elect("blue", []Member{member}, "", exclusions{}); best != nodeA {
		t.Fatalf("elect = %q, want %q", best, nodeA)
	}

	for name, change := range map[string]func(*Member, *exclusions){
		"an arbiter":               func(m *Member, _ *exclusions) { m.Valor = 0 },
		"draining":                 func(m *Member, _ *exclusions) { m.Draining = true },
		"stale":                    func(m *Member, _ *exclusions) { m.Fresh = false },
		"unreachable":              func(m *Member, _ *exclusions) { m.Alive = false },
		"announces its suspension": func(m *Member, _ *exclusions) { m.Suspended = true },
		"suspended in the state":   func(_ *Member, b *exclusions) { b.suspended = map[string]bool{nodeA: true} },
		"missed an offer":          func(_ *Member, b *exclusions) { b.missed = map[string]bool{nodeA: true} },
		"dead incarnation":         func(_ *Member, b *exclusions) { b.dead = map[string]uint64{nodeA: 9} },
	} {
		m, b := member, exclusions{}
		change(&m, &b)
		if best, votes := elect("blue", []Member{m}, nodeB, b); best != "" || votes != 0 {
			t.Errorf("%s: elect = %q with %d votes, want no candidate", name, best, votes)
		}
	}
}
