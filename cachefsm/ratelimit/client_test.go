package ratelimit

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cohortd/cohort/cachefsm/op"
)

type groupFunc func(o []byte) op.Result

func (f groupFunc) Do(_ context.Context, o []byte) (op.Result, error) { return f(o), nil }

func TestPeekRefusesUntilAMonotonicDeadlineWithoutEntries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newTestGroup(t)
		checks := []Check{g.check(1, 1, window(1, 2500*time.Millisecond))}
		g.debit(checks...)
		entries := len(g.log)
		time.Sleep(2499 * time.Millisecond) // cluster time does not advance

		if d := g.Peek(checks); d.Allowed || d.Limits[0].RetryAfter != time.Millisecond {
			t.Errorf("before the deadline: %+v", d)
		}
		time.Sleep(time.Millisecond)
		if d := g.Peek(checks); !d.Allowed || len(g.log) != entries {
			t.Errorf("at the deadline: %+v, after %d log entries", d, len(g.log)-entries)
		}

		// A new leader continues from the last timestamp. Its refusal makes the next one free again.
		g.want(checks[0], false, 0)
		if d := g.Peek(checks); d.Allowed {
			t.Errorf("after cluster time fell behind: %+v", d)
		}
	})
}

func TestPeekDoesNotRefuseWhileTheReplicaLacksOwnRelease(t *testing.T) {
	g, follower := newTestGroup(t), NewReplica()
	g.replicas = append(g.replicas, follower)
	g.Client = NewClient(g, follower, nil)
	checks := []Check{g.check(1, 1, Rate{Kind: Concurrency, N: 1})}
	d := g.debit(checks...)
	if g.Peek(checks).Allowed {
		t.Error("Peek allows a second request")
	}

	g.replicas = g.replicas[:1] // the follower lags from here on
	g.finish(d, 0)
	if !g.Peek(checks).Allowed {
		t.Error("Peek refuses after the slot was freed")
	}
}

func TestSlotsLastWhileRenewedAndExpireAfterTheNodeStops(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := NewLocal().NewClient()
		running, stop := context.WithCancel(t.Context())
		defer stop()
		go c.Run(running, func() {})

		acquire := func(want bool) *Receipt {
			t.Helper()
			d, err := c.Debit(t.Context(), []Check{{Limit: "api", Rates: []Rate{{Kind: Concurrency, N: 2}}, Cost: 5, MaxKeys: 1, Now: time.Now()}}, Terms{})
			if err != nil || d.Allowed != want || d.Receipt.HoldsSlots() != want {
				t.Fatalf("Debit = %+v, %v; want allowed %t", d, err, want)
			}
			return d.Receipt
		}

		first := acquire(true)
		acquire(true)
		time.Sleep(time.Minute)
		acquire(false)
		if err := c.Finish(t.Context(), first, nil); err != nil {
			t.Fatal(err)
		}

		acquire(true)
		acquire(false)
		synctest.Wait()
		stop()
		time.Sleep(slotTTL)
		acquire(true)
		acquire(true)
	})
}

func TestFirstSaltWinsAndSurvivesASnapshot(t *testing.T) {
	g := newTestGroup(t)
	if _, ok := g.KnownSalt(); ok {
		t.Error("a new cluster has a salt")
	}

	first, err := g.Salt(t.Context())
	if err != nil || first == (Salt{}) {
		t.Fatalf("Salt = %x, %v", first, err)
	}
	if second, err := NewClient(g, NewReplica(), nil).Salt(t.Context()); second != first || err != nil {
		t.Errorf("a second proposal returned %x, %v; want %x", second, err, first)
	}
	if got, _ := NewClient(nil, restored(t, snapshotOf(t, g.replica)), nil).KnownSalt(); got != first {
		t.Errorf("after a restore: %x, want %x", got, first)
	}
}

func TestOpThatLeaderRejectsIsAnError(t *testing.T) {
	leader := groupFunc(func([]byte) op.Result { return op.Result{Code: op.Invalid} })
	if _, err := NewClient(leader, NewReplica(), nil).Salt(t.Context()); !errors.Is(err, ErrInvalid) {
		t.Errorf("Salt returned %v, want ErrInvalid", err)
	}
}

func TestOpOfLaterVersionIsInvalidAndChangesNothing(t *testing.T) {
	g := newTestGroup(t)
	check := g.check(1, 1, window(5, time.Second))
	g.want(check, true, 4)

	if r := g.replica.Apply(9, g.at, []byte{kindDebit, opVersion + 1}); r.Code != op.Invalid {
		t.Errorf("the op returned %v, want invalid", r.Code)
	}
	g.want(check, true, 3)
}

func TestInvalidChecksAreRejectedByClientAndStateMachine(t *testing.T) {
	g := newTestGroup(t)
	valid := g.check(1, 1, window(1, time.Second))
	g.debit(valid)

	for name, change := range map[string]func(*Check){
		"no name":         func(c *Check) { c.Limit = "" },
		"same limit":      func(c *Check) { c.Limit = valid.Limit },
		"zero cost":       func(c *Check) { c.Cost = 0 },
		"negative cost":   func(c *Check) { c.Cost = -1 },
		"zero max-keys":   func(c *Check) { c.MaxKeys = 0 },
		"no wall clock":   func(c *Check) { c.Now = time.Time{} },
		"no rates":        func(c *Check) { c.Rates = nil },
		"zero N":          func(c *Check) { c.Rates = []Rate{window(0, time.Second)} },
		"zero period":     func(c *Check) { c.Rates = []Rate{window(1, 0)} },
		"same period":     func(c *Check) { c.Rates = []Rate{window(1, time.Second), window(2, time.Second)} },
		"unknown kind":    func(c *Check) { c.Rates = []Rate{{Kind: 5, N: 1}} },
		"too many slots":  func(c *Check) { c.Rates = []Rate{{Kind: Concurrency, N: MaxConcurrency + 1}} },
		"day with period": func(c *Check) { c.Rates = []Rate{{Day, 1, time.Hour}} },
	} {
		c := valid
		c.Limit = "other"
		change(&c)
		if _, err := g.Debit(t.Context(), []Check{valid, c}, Terms{}); !errors.Is(err, ErrInvalid) {
			t.Errorf("%s: Debit returned %v", name, err)
		}
		if r := g.replica.Apply(9, g.at, encodeDebit([]Check{valid, c}, debitTerms{})); r.Code != op.Invalid {
			t.Errorf("%s: Apply returned %v", name, r.Code)
		}
	}
}
