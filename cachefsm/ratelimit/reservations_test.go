package ratelimit

import (
	"errors"
	"testing"
	"time"
)

func (g *testGroup) reserve(ttl time.Duration, checks ...Check) ReservationID {
	g.t.Helper()
	d, err := g.Debit(g.t.Context(), checks, Terms{TTL: ttl})
	if err != nil || !d.Allowed {
		g.t.Fatalf("reserve: %+v, %v", d, err)
	}
	return d.Reservation
}

func (g *testGroup) settle(id ReservationID, cost int64, want Settlement) {
	g.t.Helper()
	if got, err := g.Settle(g.t.Context(), id, cost, nil); got != want || err != nil {
		g.t.Fatalf("settle with %d: %+v, %v; want %+v", cost, got, err, want)
	}
}

// wantUsed checks the usage of each rate at the group's time.
func (g *testGroup) wantUsed(c Check, used ...int64) {
	g.t.Helper()
	g.Do(g.t.Context(), nil)
	for i, r := range g.Peek([]Check{c}).Limits[0].Rates {
		if r.Used != used[i] {
			g.t.Fatalf("rate %d: %d used, want %d", i, r.Used, used[i])
		}
	}
}

var budget = []Rate{window(1000, time.Minute), {Kind: Day, N: 5000}, {Kind: Concurrency, N: 2}}

func TestSettlementCorrectsEveryLimitOnceAndFreesItsSlot(t *testing.T) {
	for _, cost := range []int64{0, 150, 400, 30_000} {
		g := newTestGroup(t)
		user, org := g.check(1, 400, budget...), g.check(2, 400, budget...)
		org.Limit = "org"
		id := g.reserve(time.Minute, user, org)
		g.wantUsed(user, 400, 400, 1)

		g.pass(20 * time.Second) // a reservation's slot needs no renewal
		g.wantUsed(org, 400, 400, 1)
		g.replicas = append(g.replicas, restored(t, snapshotOf(t, g.replica)))
		g.settle(id, cost, Settlement{Found: true, Cost: cost})
		g.settle(id, 7, Settlement{Found: true, Repeated: true, Cost: cost})

		g.wantUsed(user, cost, cost, 0)
		g.wantUsed(org, cost, cost, 0)
		if d := g.debit(g.check(1, 1, budget...)); d.Allowed != (cost < 1000) {
			t.Errorf("after a cost of %d: allowed %t", cost, d.Allowed)
		}
	}
}

func TestExpiredReservationStaysChargedAndFreesItsSlot(t *testing.T) {
	g := newTestGroup(t)
	c := g.check(1, 400, budget...)
	id := g.reserve(time.Second, c)
	g.pass(time.Second)
	g.settle(id, 0, Settlement{})
	g.wantUsed(c, 400, 400, 0)
	if rs := g.replica.state.reservations; rs.open != 0 || len(rs.openByLimit) != 0 || len(rs.byID) != 0 {
		t.Errorf("reservations remain: %+v", rs)
	}
}

func TestDifferenceReturnsOnlyToThePeriodThatCountedIt(t *testing.T) {
	rates := []Rate{window(1000, time.Minute), {Kind: Day, N: 5000}, {Kind: Month, N: 5000}}
	for cost, used := range map[int64]int64{0: 100, 450: 150} {
		g := newTestGroup(t)
		g.pass(36*time.Hour - time.Minute) // just before February
		id := g.reserve(time.Hour, g.check(1, 400, rates...))
		g.pass(2 * time.Minute)
		if cost == 0 {
			g.debit(g.check(1, 100, rates...))
		}

		g.settle(id, cost, Settlement{Found: true, Cost: cost})
		if cost > 0 { // the settlement has started the new periods
			g.debit(g.check(1, 100, rates...))
		}
		g.wantUsed(g.check(1, 1, rates...), used, used, used)

		g.pass(28*24*time.Hour - 2*time.Minute)
		g.wantUsed(g.check(1, 1, rates...), 0, 0, used)
		g.pass(time.Minute)
		g.wantUsed(g.check(1, 1, rates...), 0, 0, 0)
	}
}

func TestHigherCostIsChargedAfterAReset(t *testing.T) {
	g := newTestGroup(t)
	c := g.check(1, 400, budget...)
	id := g.reserve(time.Minute, c)
	g.Reset(t.Context(), "api", c.Key, g.wall)
	g.settle(id, 500, Settlement{Found: true, Cost: 500})
	g.wantUsed(c, 100, 100, 0)
}

func TestOpenReservationsAreBoundedPerLimit(t *testing.T) {
	g := newTestGroup(t)
	c := g.check(1, 1, window(MaxCount, time.Minute))
	id := g.reserve(time.Minute, c)
	for i := 1; i < MaxReservations; i++ {
		g.replica.state.reservations.add(ReservationID(testKey(i)), g.replica.state.reservations.byID[id])
	}

	if _, err := g.Debit(t.Context(), []Check{c}, Terms{TTL: time.Minute}); !errors.Is(err, ErrTooManyReservations) {
		t.Errorf("got %v", err)
	}
	g.wantUsed(c, 1)

	other := c
	other.Limit = "other"
	g.reserve(time.Minute, other)
	g.settle(id, 1, Settlement{Found: true, Cost: 1})
	g.reserve(time.Minute, c)
}
