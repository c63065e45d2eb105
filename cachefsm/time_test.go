package cachefsm

import (
	"bytes"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cohortd/cohort/cachefsm/cache"
	"github.com/cohortd/cohort/cachefsm/op"
)

// A counter expires even without writes, because the leader's ticks advance the clock.
func TestTicksExpireCounterWithoutWrites(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := startCluster(t, 3, nil)
		r.do("n1", cache.Math("c", "blocked", cache.Inc, 100, 10*time.Second))
		time.Sleep(9 * time.Second)
		if res := r.read("n2", cache.Get("c", "blocked"), true); res.Num != 100 {
			t.Errorf("after 9 of 10 s: %+v", res)
		}

		for range 25 { // reads only
			time.Sleep(100 * time.Millisecond)
			r.read("n3", cache.Get("c", "blocked"), true)
		}

		for id := range r.nodes {
			for _, fresh := range []bool{true, false} {
				if res := r.read(id, cache.Get("c", "blocked"), fresh); res.Code != op.NotFound {
					t.Errorf("after 11.5 of 10 s, on %s, linearizable %v: %+v", id, fresh, res)
				}
			}
		}

		leader := r.waitLeader()
		ticks, applied := leader.g.Stats().Ticks, leader.g.Stats().Applied
		time.Sleep(time.Minute)
		if s := leader.g.Stats(); s.Applied != applied || ticks == 0 {
			t.Errorf("%d ticks while an expiry was pending, %d entries in an idle minute; want some and none", ticks, s.Applied-applied)
		}
	})
}

// All nodes have the same items at the same index, regardless of their local clocks.
func TestExpiryIsIdenticalOnAllNodes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := startCluster(t, 3, nil)
		for i := range 50 {
			r.do("n1", cache.Math("c", fmt.Sprint(i), cache.Inc, 1, time.Duration(i+1)*200*time.Millisecond))
			if i == 25 {
				r.transfer("n3")
			}
		}

		time.Sleep(5 * time.Second)
		r.do("n2", inc("last"))
		r.waitSameIndex()
		same := map[string]int{}

		for _, m := range r.nodes {
			m.g.fsm.mu.RLock()
			var list strings.Builder
			fmt.Fprint(&list, m.g.fsm.at)
			for i := range 50 {
				fmt.Fprint(&list, " ", i, m.tab.Read(cache.Get("c", fmt.Sprint(i))).Code == op.OK)
			}
			m.g.fsm.mu.RUnlock()
			same[list.String()]++
		}

		if len(same) != 1 {
			t.Errorf("the nodes see %d different states: %v", len(same), same)
		}
	})
}

// Across leader changes, the state machine's clock advances by the time elapsed under each leader and never goes back.
// The wall clock is read only once.
func TestClockAdvancesAcrossLeaderChanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		wallReads := 0
		r := startCluster(t, 3, func(o *Options) {
			o.WallStart = func() time.Time { wallReads++; return time.Unix(1_700_000_000, 0) }
		})
		start := r.waitLeader().g.Stats().Time
		last := start

		for i := range 9 {
			r.transfer([]string{"n1", "n2", "n3"}[i%3])
			time.Sleep(10 * time.Second)
			r.do("n1", inc("k"))
			now := r.waitLeader().g.Stats().Time
			if now-last < 9*time.Second || now-last > 12*time.Second {
				t.Errorf("10 s passed, the state machine's clock went from %v to %v", last-start, now-start)
			}
			last = now
		}

		if wallReads != 1 {
			t.Errorf("the wall clock was read %d times, want once", wallReads)
		}
	})
}

// Applying the same entries an hour later, with a different local clock, gives the same state.
func TestApplyIgnoresLocalClock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var states [2][]byte
		for i := range states {
			m := newCacheFSM()
			for n := range 500 {
				at := time.Duration(n) * 50 * time.Millisecond
				life := time.Duration(n%90) * time.Second
				m.apply(uint64(n+2), at, chunkOf("a", uint64(n+1), cache.Math("c", fmt.Sprint(n%120), cache.MathOp(n%4), int64(n), life)))
			}
			states[i] = snapshotOf(t, m)
			time.Sleep(time.Hour)
		}

		if !bytes.Equal(states[0], states[1]) {
			t.Error("the two states differ")
		}
	})
}
