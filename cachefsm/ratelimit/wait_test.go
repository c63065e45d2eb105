package ratelimit

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cohortd/cohort/internal/sys/clock"
)

// waiter is a call of Debit in the background.
type waiter struct {
	Decision
	err    error
	at     time.Duration // when it returned, or -1
	cancel func()
	done   chan struct{}
}

// wait starts a request for key 1 that may wait, and returns when it has been decided or is waiting.
func (n *testNode) wait(cost int64, wait time.Duration, terms Terms) *waiter {
	checks := n.checks(1, cost)
	checks[0].Wait = wait
	return n.startDebit(checks, terms)
}

func (n *testNode) startDebit(checks []Check, terms Terms) *waiter {
	ctx, cancel := context.WithCancel(n.t.Context())
	w := &waiter{at: -1, cancel: cancel, done: make(chan struct{})}
	if terms.Clock == nil {
		terms.Clock = n.testCluster
	}
	go func() {
		defer close(w.done)
		w.Decision, w.err = n.Debit(ctx, checks, terms)
		w.at = time.Since(n.start)
	}()
	synctest.Wait()
	return w
}

func (w *waiter) want(c *testCluster, what string, allowed bool, at time.Duration) {
	c.t.Helper()
	if <-w.done; w.err != nil || w.Allowed != allowed || w.at != at {
		c.t.Errorf("%s: allowed %t at %v (error %v); want %t at %v", what, w.Allowed, w.at, w.err, allowed, at)
	}
}

func (n *testNode) renewSlots() {
	go n.Run(n.t.Context(), func() {})
}

const ms = time.Millisecond

func TestWaitersAreServedInOrderAcrossNodesWithOneOpEach(t *testing.T) {
	runCluster(t, []Rate{window(1, time.Second)}, func(c *testCluster) {
		nodes := []*testNode{c.node(""), c.node("")}
		nodes[0].debit(1, 1)
		before := c.leader.serial()
		var waiters []*waiter
		for i := range 4 {
			waiters = append(waiters, nodes[i%2].wait(1, 4*time.Second, Terms{}))
		}

		waiters[3].want(c, "beyond its wait", false, 0)
		want(c, "retry after", waiters[3].Limits[0].RetryAfter, 4300*ms)
		want(c, "a request that does not wait is allowed", nodes[1].debit(1, 1).Allowed, false)
		for i, at := range []time.Duration{1000 * ms, 2100 * ms, 3200 * ms} {
			waiters[i].want(c, "waiter", true, at)
			want(c, "waited", waiters[i].Waited, at)
		}
		want(c, "ops", c.leader.serial()-before, 5)
	})
}

func TestSmallWaiterDoesNotOvertakeLargeOne(t *testing.T) {
	runCluster(t, []Rate{window(10, time.Second)}, func(c *testCluster) {
		n := c.node("")
		n.debit(1, 5)
		large, small := n.wait(10, time.Minute, Terms{}), n.wait(1, time.Minute, Terms{})
		large.want(c, "large", true, time.Second)
		small.want(c, "small", true, 2100*ms)
	})
}

func TestDisconnectedWaiterReturnsItsBooking(t *testing.T) {
	for _, terms := range []Terms{{}, {TTL: time.Minute}} {
		runCluster(t, []Rate{window(1, time.Second), {Kind: Day, N: 10}, {Kind: Concurrency, N: 5}}, func(c *testCluster) {
			n := c.node("")
			n.debit(1, 1)
			for _, delay := range []time.Duration{0, 10 * ms} { // while it sleeps, and while its op is in flight
				c.set(func() { n.resultDelay = delay })
				w := n.wait(1, time.Minute, terms)
				w.cancel()
				<-w.done
				want(c, "interrupted", errors.Is(w.err, ErrInterrupted), true)
				for _, r := range n.Peek(n.checks(1, 1)).Limits[0].Rates {
					want(c, "used", r.Used, 1)
				}
			}
		})
	}
}

func TestPendingReturnsAreBounded(t *testing.T) {
	const honest = 4096 + 512 // the requests that may wait on one node
	for _, tc := range []struct {
		name        string
		callers     int
		pause       time.Duration
		stillBooked int
	}{
		{"all waiting requests leave", honest, 700 * ms, 0},
		{"more than the bound", maxPendingReturns + 10, 700 * ms, 10},
		{"longer than the timeout", 3, returnTimeout + 100*ms, 3},
	} {
		t.Run(tc.name, func(t *testing.T) {
			runCluster(t, []Rate{window(1, time.Minute)}, func(c *testCluster) {
				c.maxKeys = tc.callers
				n := c.node("")
				n.renewSlots()
				for range 2 { // the first round must leave the pool empty
					booked := n.leaveDuringPause(tc.callers, tc.pause)
					want(c, "bookings that were not returned", booked, tc.stillBooked)
					time.Sleep(3 * time.Minute)
				}
			})
		})
	}
}

// leaveDuringPause lets callers book, each for its own key, and leave while no op can commit. It returns the number of
// bookings that remain after the pause.
func (n *testNode) leaveDuringPause(callers int, pause time.Duration) (booked int) {
	ctx, leave := context.WithCancel(n.t.Context())
	var wg sync.WaitGroup
	for key := range callers {
		n.debit(key, 1)
		checks := n.checks(key, 1)
		checks[0].Wait = MaxWait
		wg.Go(func() { n.Debit(ctx, checks, Terms{Clock: n.testCluster}) })
	}

	n.isolate()
	left := time.Now()
	leave()
	wg.Wait()
	want(n.testCluster, "wait of the callers", time.Since(left), cancelDelay)

	time.Sleep(pause - cancelDelay)
	n.heal()
	time.Sleep(100 * ms)
	for key := range callers {
		booked += int(n.peek(key).Used) - 1
	}
	return booked
}

func TestRunEndsPendingReturnsWhenItStops(t *testing.T) {
	runCluster(t, []Rate{window(1, time.Minute)}, func(c *testCluster) {
		n := c.node("")
		running, stop := context.WithCancel(c.t.Context())
		var wg sync.WaitGroup
		wg.Go(func() { n.Run(running, func() {}) })
		n.debit(1, 1)
		w := n.wait(1, MaxWait, Terms{})
		n.isolate()
		w.cancel()
		<-w.done

		stopped := time.Now()
		stop()
		wg.Wait()
		want(c, "time to stop", time.Since(stopped), cancelDelay)
		want(c, "pending returns", n.returns.pending, 0)
	})
}

// pausingClock pauses the process before its nth reading.
type pausingClock struct {
	clock.Clock
	n     int
	pause time.Duration
}

func (p *pausingClock) Now() clock.Reading {
	if p.n--; p.n == 0 {
		time.Sleep(p.pause)
	}
	return p.Clock.Now()
}

func TestWaiterThatWakesLateIsDecidedAgain(t *testing.T) {
	for pause, at := range map[time.Duration]time.Duration{100 * ms: 1100 * ms, 101 * ms: 3200 * ms} {
		runCluster(t, []Rate{window(1, time.Second)}, func(c *testCluster) {
			n := c.node("")
			n.debit(1, 1)
			late := n.wait(1, time.Minute, Terms{Clock: &pausingClock{c, 3, pause}})
			n.wait(1, time.Minute, Terms{}).want(c, "next waiter", true, 2100*ms)
			late.want(c, "late waiter", true, at)
		})
	}
}

func TestWaitersAreServedIfCommitsTakeLongerThanTheGrace(t *testing.T) {
	runCluster(t, []Rate{window(1, 5*time.Second)}, func(c *testCluster) {
		n := c.node("")
		n.debit(1, 1)
		c.set(func() { n.resultDelay = 300 * ms })
		slow := n.wait(1, time.Minute, Terms{})
		time.Sleep(time.Second)
		next := c.node("").wait(1, time.Minute, Terms{})
		slow.want(c, "slow node", true, 5300*ms)
		next.want(c, "next waiter", true, 10500*ms)
	})
}

func TestBookingLeavesRoomForUnreportedAdmissions(t *testing.T) {
	runCluster(t, []Rate{window(320, 2*time.Second)}, func(c *testCluster) {
		a, b := c.node(""), c.busyNode()
		b.isolate()
		a.debit(1, 300)
		w := a.wait(318, 3*time.Second, Terms{})
		time.Sleep(time.Second)

		want(c, "from memory", b.fromMemory(1, unlimited), 5)
		<-w.done
		want(c, "allowed beside the allowance", w.Allowed, false)
		a.debit(1, 300)
		w = a.wait(315, 3*time.Second, Terms{})
		<-w.done
		want(c, "allowed with room for it", w.Allowed, true)
	})
}

func TestWaiterGetsAllOfTheRateOnceHoldersAcknowledge(t *testing.T) {
	runCluster(t, []Rate{window(320, 2*time.Second)}, func(c *testCluster) {
		a := c.node("")
		c.busyNode()
		a.debit(1, 100)
		a.wait(320, 3*time.Second, Terms{}).want(c, "waiter", true, 2*time.Second)
	})
}

func TestWaiterIsCountedInTheQuotaOfItsAdmission(t *testing.T) {
	for name, rates := range map[string][]Rate{
		"blocked by the quota":  {{Kind: Day, N: 1}, window(9, 2*time.Second)},
		"blocked by the window": {{Kind: Day, N: 5}, window(1, 2*time.Second)},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				time.Sleep(24*time.Hour - time.Second) // virtual time starts at midnight
				c := &testCluster{t: t, start: time.Now(), rates: rates, maxKeys: 10, leader: NewReplica()}
				n := c.node("")
				n.debit(1, 1)
				w := n.wait(1, time.Minute, Terms{})
				<-w.done
				want(c, "allowed", w.Allowed, true)
				want(c, "used of the new day", n.peek(1).Used, 1)
			})
		})
	}
}

func TestQueueForConcurrencySlotsIsServedInOrder(t *testing.T) {
	runCluster(t, []Rate{{Kind: Concurrency, N: 1}}, func(c *testCluster) {
		a, b := c.node(""), c.node("")
		a.renewSlots()
		b.renewSlots()
		holder := a.debit(1, 1)
		first, gone, impatient, last := b.wait(1, time.Minute, Terms{}), a.wait(1, time.Minute, Terms{}), a.wait(1, time.Second, Terms{}), a.wait(1, time.Minute, Terms{})
		gone.cancel()

		impatient.want(c, "impatient", false, time.Second)
		time.Sleep(20 * time.Second) // longer than a ticket lasts without a renewal
		a.Finish(c.t.Context(), holder.Receipt, nil)
		want(c, "a newcomer is allowed", a.debit(1, 1).Allowed, false)
		first.want(c, "first", true, 21*time.Second)

		time.Sleep(time.Second)
		b.crash() // its slot expires
		<-last.done
		if !last.Allowed || last.at < 21*time.Second+slotTTL || last.at > 22*time.Second+slotTTL+renewInterval {
			t.Errorf("last: allowed %t at %v", last.Allowed, last.at)
		}
	})
}

func TestQueueIsBoundedAndInstantRequestsHoldNoSlot(t *testing.T) {
	runCluster(t, []Rate{{Kind: Concurrency, N: 1}}, func(c *testCluster) {
		n := c.node("")
		n.wait(1, 0, Terms{Instant: true}).want(c, "instant", true, 0)
		holder := n.debit(1, 1)
		want(c, "holder", holder.Allowed, true)

		instant := []*waiter{n.wait(1, time.Minute, Terms{Instant: true}), n.wait(1, time.Minute, Terms{Instant: true})}
		n.Finish(c.t.Context(), holder.Receipt, nil)
		for _, w := range instant {
			w.want(c, "queued instant request", true, 0)
		}

		n.debit(1, 1)
		checks := n.checks(1, 1)
		checks[0].Wait = time.Minute
		for range MaxQueue {
			c.commit(encodeDebit(checks, debitTerms{}))
		}
		n.wait(1, time.Minute, Terms{}).want(c, "beyond the bound", false, 0)
	})
}

func TestWaitersForTwoLimitsNeverBlockEachOther(t *testing.T) {
	runCluster(t, []Rate{{Kind: Concurrency, N: 1}, window(3, time.Second)}, func(c *testCluster) {
		nodes := []*testNode{c.node(""), c.node("")}
		var wg sync.WaitGroup
		for i := range 12 {
			n := nodes[i%2]
			checks := slices.Concat(n.checks(1, 1), n.checks(1, 1))
			checks[i%2].Limit, checks[0].Wait, checks[1].Wait = "other", 7*time.Second, 7*time.Second
			wg.Go(func() {
				d, err := n.Debit(c.t.Context(), checks, Terms{Clock: c})
				if err != nil || !d.Allowed {
					t.Errorf("request %d: %+v, %v", i, d, err)
				}
				time.Sleep(10 * ms)
				n.Finish(c.t.Context(), d.Receipt, nil)
			})
		}
		wg.Wait()
	})
}

func TestBookingThatEndsDuringTheSecondDebitIsReturned(t *testing.T) {
	runCluster(t, []Rate{window(1, time.Second)}, func(c *testCluster) {
		n := c.node("")
		n.debit(1, 1)
		paced := n.checks(1, 1)[0]
		other := paced
		paced.Wait = time.Minute
		other.Limit = "other"
		other.Rates = []Rate{window(10, time.Hour)}

		start := time.Now()
		ops := 0
		delaySecond := func(ctx context.Context, submit func(context.Context) error) error {
			ops++
			if ops == 2 {
				n.wait(1, time.Minute, Terms{}) // it books 2.1 s, less than a period after this op
				time.Sleep(500 * ms)
			}
			return submit(ctx)
		}

		d, err := n.Debit(context.Background(), []Check{paced, other}, Terms{Clock: c, Submit: delaySecond})
		want(c, "admitted", err == nil && d.Allowed, true)
		want(c, "time", time.Since(start), 3200*ms)
		want(c, "use of the other limit", n.Peek([]Check{other}).Limits[0].Rates[0].Used, 1)
	})
}
