package ratelimit

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"time"
)

const oneDay = 24 * time.Hour

func (g *testGroup) must(err error) {
	g.t.Helper()
	if err != nil {
		g.t.Fatal(err)
	}
}

// wantUsage checks the previous and the current count of a key, in the replica and in a copy from its snapshot.
func (g *testGroup) wantUsage(key int, quota Kind, previous, current int64) {
	g.t.Helper()
	g.replicas[0].Advance(g.at)
	p := PeriodAt(quota, g.wall)
	for _, c := range []*Client{g.Client, NewClient(nil, restored(g.t, snapshotOf(g.t, g.replicas[0])), nil)} {
		got := [2]int64{c.Used("api", testKey(key), p.Previous()), c.Used("api", testKey(key), p)}
		if got != [2]int64{previous, current} {
			g.t.Fatalf("at %v: key %d has used %v, want [%d %d]", g.wall, key, got, previous, current)
		}
	}
}

func (g *testGroup) passToEndOf(quota Kind) { g.pass(PeriodAt(quota, g.wall).End.Sub(g.wall)) }

// The second period is the one in which daylight saving time ends, and so is an hour longer.
func TestPreviousCountLastsForExactlyOnePeriod(t *testing.T) {
	berlin, err := time.LoadLocation("Europe/Berlin")
	if err != nil {
		t.Fatal(err)
	}

	for kind, c := range map[Kind]struct {
		now         time.Time
		secondStart string
	}{
		Month: {time.Date(2027, 9, 10, 8, 0, 0, 0, berlin), "2027-09-30 22:00:00"},
		Day:   {time.Date(2027, 10, 30, 8, 0, 0, 0, berlin), "2027-10-30 22:00:00"},
	} {
		const active, idle = 1, 2
		g, quota := newTestGroup(t), Rate{Kind: kind, N: 30}
		g.wall = c.now
		g.debit(g.check(active, 25, quota))
		g.debit(g.check(idle, 7, quota))
		g.passToEndOf(kind)
		g.wantUsage(active, kind, 25, 0)
		g.want(g.check(active, 3, quota), true, 27)

		g.pass(time.Date(2027, 10, 31, 22, 59, 59, 0, time.UTC).Sub(g.wall))
		g.want(g.check(active, 1, quota), true, 26)
		g.wantUsage(active, kind, 25, 4)
		g.wantUsage(idle, kind, 7, 0)

		g.pass(time.Second)
		g.wantUsage(active, kind, 4, 0)
		g.wantUsage(idle, kind, 0, 0)
		g.want(g.check(idle, 2, quota), true, 28)
		g.wantUsage(idle, kind, 0, 2)
		if start := PeriodAt(kind, g.wall).Previous().Start.UTC().Format(time.DateTime); start != c.secondStart {
			t.Errorf("the previous period began at %s, want %s", start, c.secondStart)
		}
	}
}

func TestLateRefundCorrectsThePreviousCount(t *testing.T) {
	g, quota := newTestGroup(t), Rate{Kind: Month, N: 30}
	g.pass(36*time.Hour - time.Second)
	g.debit(g.check(1, 10, quota))
	first := g.debit(g.check(1, 1, quota))
	second := g.debit(g.check(1, 2, quota))
	g.pass(2 * time.Second)
	g.finish(first, 1)
	g.wantUsage(1, Month, 12, 0)
	g.debit(g.check(1, 5, quota))
	g.finish(second, 1)
	g.wantUsage(1, Month, 10, 5)
}

func TestDroppingAPreviousCountIsAnEviction(t *testing.T) {
	g, quota := newTestGroup(t), Rate{Kind: Month, N: 30}
	g.maxKeys = 1
	g.debit(g.check(1, 1, quota))
	g.pass(20 * oneDay)
	g.debit(g.check(2, 1, quota))
	now := PeriodAt(Month, g.wall)
	previous, _ := g.Losses("api", now.Previous())
	current, _ := g.Losses("api", now)
	if n := g.Stats("api").Evictions; n != 1 || !previous || current {
		t.Errorf("%d evictions; in the previous month: %t, in this one: %t", n, previous, current)
	}

	g.passToEndOf(Month)
	g.passToEndOf(Month)
	g.debit(g.check(3, 1, quota))
	if n := g.Stats("api").Evictions; n != 1 {
		t.Errorf("%d evictions after dropping a key that was idle for two months", n)
	}
}

func TestEvictionSparesGrantsAndManualBlocksAndTakesAutomaticBlocksLast(t *testing.T) {
	const granted, suspended, locked = 1, 2, 3
	g, rates := newTestGroup(t), []Rate{{Kind: Month, N: 30}, window(2, time.Minute)}
	g.maxKeys = 4
	lockOut := func(key int) {
		c := g.check(key, 2, rates...)
		c.Block = time.Hour
		g.debit(c)
		g.debit(c)
	}

	g.must(g.Grant(t.Context(), g.check(granted, 1, rates...), Month, 5))
	g.must(g.Block(t.Context(), g.check(suspended, 1, rates...), Indefinitely))
	lockOut(locked)
	g.pass(2 * time.Minute)

	for key := 10; key < 100; key++ {
		g.debit(g.check(key, 1, rates...))
	}
	g.want(g.check(locked, 1, rates...), false, 28)

	for key := 100; key < 200; key++ {
		lockOut(key)
	}
	if n := g.Stats("api").Keys; n > 4 {
		t.Errorf("the table has %d keys", n)
	}
	g.want(g.check(granted, 1, rates...), true, 34)
	g.want(g.check(suspended, 1, rates...), false, 30)
}

func TestResetKeepsPreviousCountsGrantsAndManualBlocks(t *testing.T) {
	g, quota := newTestGroup(t), Rate{Kind: Month, N: 10}
	reset := func() {
		_, err := g.Reset(t.Context(), "api", testKey(1), g.wall)
		g.must(err)
	}

	g.debit(g.check(1, 4, quota))
	g.passToEndOf(Month)
	reset()
	g.wantUsage(1, Month, 4, 0)

	c := g.check(1, 8, quota, window(15, time.Minute))
	c.Block = time.Hour
	g.must(g.Grant(t.Context(), c, Month, 5))
	g.want(c, true, 7)
	g.want(c, false, 7)
	g.want(g.check(1, 1, c.Rates...), false, 7)
	reset()
	g.want(c, true, 7)

	g.must(g.Block(t.Context(), c, time.Hour))
	reset()
	g.want(c, false, 15)
	g.wantUsage(1, Month, 4, 0)

	_, previous := g.Losses("api", PeriodAt(Month, g.wall).Previous())
	_, current := g.Losses("api", PeriodAt(Month, g.wall))
	if previous || !current {
		t.Errorf("a reset is reported for the previous month: %t, for this one: %t", previous, current)
	}
}

func TestGrantsAddUpAndEndWithTheirPeriod(t *testing.T) {
	g, quota := newTestGroup(t), Rate{Kind: Month, N: 10}
	g.want(g.check(1, 10, quota), true, 0)
	g.must(g.override(1, []Rate{{Kind: Month, N: 20}}))
	g.must(g.Grant(t.Context(), g.check(1, 1, quota), Month, 5))
	g.must(g.Grant(t.Context(), g.check(1, 1, quota), Month, 2))
	g.want(g.check(1, 17, quota), true, 0)
	g.want(g.check(1, 1, quota), false, 0)

	g.passToEndOf(Month)
	g.want(g.check(1, 1, quota), true, 19)
	g.must(g.Grant(t.Context(), g.check(1, 1, quota), Month, 1))
	g.want(g.check(1, 1, quota), true, 19)
	g.wantUsage(1, Month, 27, 2)
}

// An op from the old period can be applied after one from the new period, because it was delayed or its node's clock is behind.
func TestGrantRaisesOnlyItsOwnPeriodForLateDebits(t *testing.T) {
	for name, kind := range map[string]Kind{"day": Day, "month": Month} {
		for _, usedBefore := range []int64{0, 4} {
			quota := Rate{Kind: kind, N: 10}
			start := func(t *testing.T) *testGroup {
				g := newTestGroup(t)
				if usedBefore > 0 {
					g.want(g.check(1, usedBefore, quota), true, 10-usedBefore)
				}
				return g
			}
			late := func(g *testGroup, cost int64) Check {
				c := g.check(1, cost, quota)
				c.Now = c.Now.Add(-time.Second)
				return c
			}

			t.Run(fmt.Sprintf("grant of the old %s, %d used", name, usedBefore), func(t *testing.T) {
				g := start(t)
				g.must(g.Grant(t.Context(), g.check(1, 1, quota), kind, 5))
				g.passToEndOf(kind)

				g.want(g.check(1, 9, quota), true, 1)
				g.want(late(g, 2), false, 1)
				g.want(late(g, 1), true, 0)
				g.wantUsage(1, kind, usedBefore, 10)
			})

			t.Run(fmt.Sprintf("grant of the new %s, %d used", name, usedBefore), func(t *testing.T) {
				g := start(t)
				g.passToEndOf(kind)
				g.must(g.Grant(t.Context(), g.check(1, 1, quota), kind, 5))

				g.want(late(g, 11), true, 4)
				g.want(g.check(1, 4, quota), true, 0)
				g.wantUsage(1, kind, usedBefore, 15)
			})

			t.Run(fmt.Sprintf("late grant in the new %s, %d used", name, usedBefore), func(t *testing.T) {
				g := start(t)
				g.passToEndOf(kind)
				g.want(g.check(1, 10, quota), true, 0)
				g.must(g.Grant(t.Context(), late(g, 1), kind, 5))

				g.want(late(g, 2), true, 3)
				g.want(g.check(1, 3, quota), true, 0)

				g.passToEndOf(kind)
				g.want(g.check(1, 1, quota), true, 9)
			})
		}
	}
}

func TestGrantIsSpentOnceAfterReset(t *testing.T) {
	quota := Rate{Kind: Day, N: 10}
	// spend debits until the key is refused, from a node whose clock is off by skew, and returns the admitted number.
	spend := func(g *testGroup, skew time.Duration) (admitted int) {
		c := g.check(1, 1, quota)
		c.Now = c.Now.Add(skew)
		for g.debit(c).Allowed {
			admitted++
		}
		return admitted
	}

	for name, prepare := range map[string]func(*testGroup){
		"period has just started": func(g *testGroup) { g.passToEndOf(Day) },
		"time zone has changed":   func(g *testGroup) { g.wall = g.wall.In(time.FixedZone("east", 3600)) },
		"clock was ahead":         func(g *testGroup) { spend(g, 72*time.Hour) },
	} {
		t.Run(name, func(t *testing.T) {
			g := newTestGroup(t)
			spend(g, 0)
			prepare(g)
			g.must(g.Grant(t.Context(), g.check(1, 1, quota), Day, 5))
			_, err := g.Reset(t.Context(), "api", testKey(1), g.wall)
			g.must(err)

			if n := spend(g, -time.Second) + spend(g, 0); n != 15 {
				t.Errorf("admitted %d after the reset, want 15", n)
			}

			g.passToEndOf(Day)
			n := spend(g, 0)
			g.pass(quotaGrace(Day) + time.Hour) // a count from another calendar has ended by now
			n += spend(g, 0)
			if n != 10 {
				t.Errorf("admitted %d on the next day, want 10", n)
			}
		})
	}
}

func TestUsageListsEachKeyOnceWhileTheTableGrowsAndShrinks(t *testing.T) {
	g, rng := newTestGroup(t), rand.New(rand.NewPCG(1, 1))
	g.maxKeys = 1_000_000
	addTransientKeys := func(n int) {
		for range n {
			g.debit(g.check(rng.Int(), 1, window(1, time.Second)))
		}
	}

	listed := map[Key]int{}
	for range 3000 {
		addTransientKeys(2)
		c := g.check(rng.Int(), 1, Rate{Kind: Day, N: 5})
		g.debit(c)
		listed[c.Key] = 0
	}

	period := PeriodAt(Day, g.wall)
	sizes := map[int]bool{}
	var cursor uint64
	for pages := 0; pages == 0 || cursor != 0; pages++ {
		sizes[len(g.replica.state.table("api").index)] = true
		var page []KeyUsage
		page, cursor = g.Usage("api", period, cursor)
		for _, k := range page {
			listed[k.Key]++
		}

		switch pages {
		case 0:
			addTransientKeys(30_000)
		case 1:
			g.passToEndOf(Day)
			for range 1000 {
				g.pass(time.Second)
				g.replicas[0].Advance(g.at)
			}
			g.replicas[0] = restored(t, snapshotOf(t, g.replicas[0]))
			g.Client = NewClient(g, g.replicas[0], nil)
		}
	}

	if len(sizes) < 3 || len(listed) != 3000 {
		t.Errorf("the index had the sizes %v, and %d keys were listed", sizes, len(listed))
	}
	for key, times := range listed {
		if times != 1 {
			t.Fatalf("key %x was listed %d times", key, times)
		}
	}
}

func TestBlockIsNotExtendedAndRetryAfterIsTheLaterTime(t *testing.T) {
	for period, want := range map[time.Duration]time.Duration{time.Minute: 9 * time.Minute, time.Hour: 59 * time.Minute} {
		g := newTestGroup(t)
		c := g.check(1, 1, window(1, period))
		c.Block = 10 * time.Minute
		g.debit(c)
		g.debit(c)
		g.pass(time.Minute)
		g.debit(c)

		if st := g.debit(c).Limits[0]; !st.Over || st.BlockedFor != 9*time.Minute || st.RetryAfter != want {
			t.Errorf("1/%v: %+v, want Retry-After %v", period, st, want)
		}
		g.pass(want)
		g.want(c, true, 0)
	}
}
