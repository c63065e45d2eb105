package ratelimit

import (
	"math/rand/v2"
	"testing"
	"time"
	_ "time/tzdata"
)

func TestWindowRefusesAcrossTheEdgeOfAPeriod(t *testing.T) {
	g, rate := newTestGroup(t), window(10, 30*time.Second)
	g.want(g.check(1, 1, rate), true, 9)
	g.pass(29700 * time.Millisecond)
	g.want(g.check(1, 9, rate), true, 0)
	g.pass(300*time.Millisecond - 1)
	g.want(g.check(1, 1, rate), false, 0)
	g.pass(1)
	g.want(g.check(1, 1, rate), true, 0)
	if d := g.want(g.check(1, 1, rate), false, 0); d.Limits[0].RetryAfter != 29700*time.Millisecond {
		t.Errorf("RetryAfter = %v, want 29.7s", d.Limits[0].RetryAfter)
	}
}

func TestSaturatedWindowIsExactBoundedAndAdmitsNinetyPercent(t *testing.T) {
	for _, n := range []int{1, 2, 7, 17, 100, 1000} {
		for _, perPeriod := range []int{max(n+n/4, 50), max(5*n, 200)} {
			const period, periods = time.Second + 7, 8
			g, rng := newTestGroup(t), rand.New(rand.NewPCG(uint64(n), 1))
			var admitted []time.Duration
			for end := g.at + periods*period; g.at < end; g.pass(time.Duration(rng.Int64N(2 * int64(period) / int64(perPeriod)))) {
				if g.debit(g.check(1, 1, window(int64(n), period))).Allowed {
					admitted = append(admitted, g.at)
				}
				if got := 1 + len(g.replica.state.table("api").rest(0)); got > 17 {
					t.Fatalf("N = %d: the key has %d entries", n, got)
				}
			}

			for i := n; i < len(admitted); i++ {
				if span := admitted[i] - admitted[i-n]; span < period {
					t.Fatalf("N = %d: %d admissions within %v", n, n+1, span)
				}
			}
			if len(admitted)*10 < 9*n*periods {
				t.Errorf("N = %d: %d admissions in %d periods", n, len(admitted), periods)
			}
		}
	}
}

func TestRetryAfterIsWhenTheCostFits(t *testing.T) {
	g, rate := newTestGroup(t), window(6, 16*time.Second)
	for range 3 {
		g.debit(g.check(1, 2, rate))
		g.pass(2 * time.Second)
	}
	st := g.want(g.check(1, 3, rate), false, 0).Limits[0]
	if st.RetryAfter != 12*time.Second || st.Rates[0].Reset != 10*time.Second {
		t.Errorf("got %+v, want RetryAfter 12s and Reset 10s", st)
	}
	if st := g.want(g.check(1, 7, rate), false, 0).Limits[0]; !st.CostTooHigh || st.RetryAfter != 0 {
		t.Errorf("cost above N: %+v", st)
	}
}

func TestRefusalDebitsNoRateOfAnyLimit(t *testing.T) {
	g := newTestGroup(t)
	checks := func() []Check {
		plan := g.check(1, 1, Rate{Kind: Day, N: 50}, window(10, time.Second))
		plan.Limit = "plan"
		return []Check{g.check(1, 1, window(100, time.Hour)), plan}
	}

	var d Decision
	for range 60 {
		d = g.debit(checks()...)
	}
	if d.Allowed || d.Limits[0].Over || d.Limits[0].Rates[0].Remaining != 90 || d.Limits[1].Rates[0].Remaining != 40 {
		t.Errorf("after 10 admissions and 50 refusals: %+v", d)
	}
}

func TestShadowLimitDoesNotRefuse(t *testing.T) {
	g := newTestGroup(t)
	shadow := g.check(1, 1, window(1, time.Hour))
	shadow.Limit, shadow.Shadow = "trial", true
	g.debit(shadow, g.check(1, 1, window(5, time.Hour)))
	d := g.debit(shadow, g.check(1, 1, window(5, time.Hour)))
	if !d.Allowed || !d.Limits[0].Over || d.Limits[1].Rates[0].Remaining != 3 {
		t.Errorf("got %+v", d)
	}
	g.finish(d, 0b01) // the shadow limit was not debited, so there is nothing to refund
	if d := g.Peek([]Check{shadow}); !d.Allowed || !d.Limits[0].Over {
		t.Errorf("Peek = %+v", d)
	}
}

func TestQuotaFollowsTheWallClockAndNeverMovesBackwards(t *testing.T) {
	g, quota := newTestGroup(t), Rate{Kind: Day, N: 2}
	yesterday := g.want(g.check(1, 2, quota), true, 0)
	if d := g.want(g.check(1, 1, quota), false, 0); d.Limits[0].RetryAfter != 12*time.Hour {
		t.Errorf("RetryAfter = %v, want 12h", d.Limits[0].RetryAfter)
	}

	g.wall = g.wall.Add(12 * time.Hour) // an outage: cluster time has not advanced
	g.want(g.check(1, 1, quota), true, 1)
	g.finish(yesterday, 1)
	g.wall = g.wall.Add(-time.Minute) // a node whose clock is behind
	g.want(g.check(1, 1, quota), true, 0)
	g.want(g.check(1, 1, quota), false, 0)
	g.wall = g.wall.Add(time.Minute)
	g.want(g.check(1, 1, quota), false, 0)
}

func TestMonthQuotaLastsUntilTheEndOfTheMonth(t *testing.T) {
	g, quota := newTestGroup(t), Rate{Kind: Month, N: 1}
	g.finish(g.want(g.check(1, 1, quota), true, 0), 1)
	g.want(g.check(1, 1, quota), true, 0)
	g.pass(36*time.Hour - time.Millisecond)
	g.want(g.check(1, 1, quota), false, 0)
	g.pass(time.Millisecond)
	g.want(g.check(1, 1, quota), true, 0)
}

func TestCalendarDayEndsAtLocalMidnight(t *testing.T) {
	for _, c := range []struct{ zone, now, end string }{
		{"Asia/Kolkata", "2026-12-31T18:29:59Z", "2026-12-31T18:30:00Z"},
		{"Europe/Berlin", "2026-10-24T22:00:00Z", "2026-10-25T23:00:00Z"},     // a day of 25 hours
		{"America/Sao_Paulo", "2018-11-04T02:30:00Z", "2018-11-04T03:00:00Z"}, // midnight is skipped
		{"Asia/Beirut", "2018-03-24T21:30:00Z", "2018-03-24T22:00:00Z"},       // the same, east of UTC
	} {
		loc, err := time.LoadLocation(c.zone)
		if err != nil {
			t.Fatal(err)
		}
		now, _ := time.Parse(time.RFC3339, c.now)
		if got := time.Unix(calendarAt(now.In(loc)).dayEnd, 0).UTC().Format(time.RFC3339); got != c.end {
			t.Errorf("%s at %s: the day ends at %s, want %s", c.zone, c.now, got, c.end)
		}
	}
}

func TestRefundAppliesOnceToTheDebitedEntry(t *testing.T) {
	g, rate := newTestGroup(t), window(10, 16*time.Second)
	first := g.want(g.check(1, 2, rate), true, 8)
	g.pass(time.Second / 2)
	g.want(g.check(1, 3, rate), true, 5) // the same entry
	g.pass(5 * time.Second)
	g.want(g.check(1, 1, rate), true, 4)
	g.finish(first, 1)
	g.finish(first, 1)
	g.want(g.check(1, 10, rate), false, 6)
	g.pass(11 * time.Second)
	g.want(g.check(1, 10, rate), false, 9)
}

func TestRefundDoesNothingOnceItsEntryIsGone(t *testing.T) {
	g, rate := newTestGroup(t), window(10, 16*time.Second)
	expired := g.debit(g.check(1, 1, rate))
	g.pass(10 * time.Second)
	reset := g.debit(g.check(1, 1, rate))
	g.pass(6 * time.Second)
	g.finish(expired, 1)
	g.want(g.check(1, 10, rate), false, 9)

	sameBucket := g.debit(g.check(1, 1, rate))
	if found, err := g.Reset(t.Context(), "api", testKey(1), g.wall); !found || err != nil {
		t.Fatalf("Reset = %t, %v", found, err)
	}
	g.want(g.check(1, 1, rate), true, 9)
	g.finish(reset, 1)
	g.finish(sameBucket, 1)
	g.want(g.check(1, 10, rate), false, 9)
}

func TestChangedRateKeepsTheCounts(t *testing.T) {
	g := newTestGroup(t)
	g.want(g.check(1, 8, window(10, 30*time.Second)), true, 2)
	g.want(g.check(1, 1, window(5, 30*time.Second)), false, 0)
	g.pass(10 * time.Second)
	g.want(g.check(1, 1, window(20, time.Minute)), true, 11)
	if d := g.want(g.check(1, 1, window(3, time.Second), window(20, time.Minute)), true, 2); d.Limits[0].Rates[1].Remaining != 10 {
		t.Errorf("after adding a shorter rate: %+v", d)
	}
	g.pass(49 * time.Second)
	g.want(g.check(1, 20, window(20, time.Minute)), false, 10)
	g.pass(time.Second)
	g.want(g.check(1, 20, window(20, time.Minute)), false, 18)
}

func TestChangedZoneKeepsTheQuotaUntilThePeriodEndsInBothZones(t *testing.T) {
	for _, c := range []struct {
		kind          Kind
		from, to      int           // hours east of UTC; the test starts on 30 January at 12:00 UTC
		blocked, next time.Duration // the rest of the current period, and the length of the next
	}{
		{Month, 0, -5, 41 * time.Hour, 28 * 24 * time.Hour},
		{Month, 0, 9, 36 * time.Hour, (28*24 - 9) * time.Hour},
		{Month, 14, -12, 48 * time.Hour, 28 * 24 * time.Hour},
		{Day, 0, -5, 17 * time.Hour, 24 * time.Hour},
		{Day, 0, 9, 12 * time.Hour, 15 * time.Hour},
		{Day, 9, -5, 3 * time.Hour, 14 * time.Hour},
		{Day, 11, 13, 1 * time.Hour, 22 * time.Hour},
	} {
		g, quota := newTestGroup(t), Rate{Kind: c.kind, N: 10}
		g.wall = g.wall.In(time.FixedZone("", c.from*3600))
		refunded := g.want(g.check(1, 1, quota), true, 9)
		g.want(g.check(1, 9, quota), true, 0)
		g.want(g.check(2, 10, quota), true, 0) // this key has no later write that could extend its entry

		g.wall = g.wall.In(time.FixedZone("", c.to*3600))
		if d := g.want(g.check(1, 1, quota), false, 0); d.Limits[0].RetryAfter != c.blocked {
			t.Errorf("%+v: RetryAfter = %v", c, d.Limits[0].RetryAfter)
		}

		g.finish(refunded, 1)
		g.want(g.check(1, 1, quota), true, 0)
		g.pass(c.blocked - time.Second)
		g.want(g.check(2, 1, quota), false, 0)
		g.pass(time.Second)
		if d := g.want(g.check(1, 10, quota), true, 0); d.Limits[0].Rates[0].Reset != c.next {
			t.Errorf("%+v: the next period lasts %v", c, d.Limits[0].Rates[0].Reset)
		}
	}
}

func TestOverrideChangesOnlyTheRatesThatItNames(t *testing.T) {
	g, rate := newTestGroup(t), window(1, time.Minute)
	g.want(g.check(1, 1, rate), true, 0)
	if err := g.override(1, []Rate{{Kind: Day, N: 100}, window(5, time.Minute)}); err != nil {
		t.Fatal(err)
	}

	month := Rate{Kind: Month, N: 7}
	st := g.want(g.check(1, 2, rate, month), true, 2).Limits[0]
	if !st.Overridden || len(st.Rates) != 3 || st.Rates[1].Rate != month || st.Rates[2].Reset != 12*time.Hour {
		t.Errorf("got %+v, want the new window, the configured month and the added day", st)
	}

	var full []Rate
	for i := range MaxRates {
		full = append(full, window(1, time.Duration(i+1)*time.Minute))
	}
	if st := g.want(g.check(1, 1, full...), true, 1).Limits[0]; len(st.Rates) != MaxRates {
		t.Errorf("got %d rates, want %d", len(st.Rates), MaxRates)
	}
	g.want(g.check(2, 1, rate), true, 0)

	for range 2 {
		if err := g.override(1, nil); err != nil {
			t.Error(err)
		}
	}
	g.want(g.check(1, 1, rate), false, 0)
}

func TestFullTableAdmitsNewKeysAndKeepsBlockedOnes(t *testing.T) {
	const blocked, flood = 300, 5000
	g, rate := newTestGroup(t), window(5, time.Hour)
	for key := range blocked {
		g.want(g.check(key, 5, rate), true, 0)
	}

	for key := range flood {
		g.want(g.check(blocked+key, 1, rate), true, 4)
	}
	for key := range blocked {
		g.want(g.check(key, 1, rate), false, 0)
	}

	if got, want := g.Stats("api"), (Stats{Keys: g.maxKeys, Evictions: uint64(blocked + flood - g.maxKeys)}); got.Keys != want.Keys || got.Overrides != want.Overrides || got.Evictions != want.Evictions {
		t.Errorf("Stats = %+v, want %+v", got, want)
	}
	g.maxKeys = 100
	for key := range 1000 { // in the end every key is blocked, and new keys are still admitted
		g.want(g.check(10_000+key, 5, rate), true, 0)
	}

	if got := g.Stats("api").Keys; got != 100 {
		t.Errorf("%d keys after lowering max-keys to 100", got)
	}
}

func TestKeysWithOverrideAreNotEvictedAndDoNotFillTheTable(t *testing.T) {
	for _, maxKeys := range []int{1, 200} {
		const customers, flood = 300, 600
		g, free, paid := newTestGroup(t), Rate{Kind: Month, N: 2}, Rate{Kind: Month, N: 1e6}
		g.maxKeys = maxKeys
		for key := range customers {
			if key%2 == 0 { // the key is in the table before it gets its override
				g.debit(g.check(key, 1, free))
			}
			if err := g.override(key, []Rate{paid}); err != nil {
				t.Fatal(err)
			}
			g.want(g.check(key, int64(1+key%2), free), true, paid.N-2)
			g.debit(g.check(1000+key, 1, free))
		}

		g.replicas = append(g.replicas, restored(t, snapshotOf(t, g.replica)))
		for key := range flood {
			g.want(g.check(2000+key, 1, free), true, 1)
		}

		for key := range customers {
			g.want(g.check(key, 1, free), true, paid.N-3)
			if err := g.override(key, nil); err != nil {
				t.Fatal(err)
			}
			if got := g.Stats("api").Keys; got != maxKeys+key+1 {
				t.Fatalf("max-keys=%d: %d keys after removing %d overrides", maxKeys, got, key+1)
			}
		}
	}
}

func TestEvictionPrefersExpiredKeys(t *testing.T) {
	g, rate := newTestGroup(t), window(5, time.Millisecond)
	for key := range 900 {
		g.debit(g.check(key, 5, rate))
	}
	g.pass(time.Millisecond / 2)
	for key := range 100 {
		g.debit(g.check(900+key, 1, rate))
	}

	g.pass(time.Millisecond / 2) // the first 900 keys expire, but the sweep removes only a few per entry
	g.maxKeys = 100
	for key := range 100 {
		g.debit(g.check(1000+key, 1, rate))
	}

	if s := g.Stats("api"); s.Evictions != 0 || s.Keys > 900 {
		t.Errorf("Stats = %+v, want a smaller table and no evictions of live keys", s)
	}
	for key := range 100 {
		g.want(g.check(900+key, 5, rate), false, 4)
	}
}

func TestExpiredKeysAreSweptAndTicksStop(t *testing.T) {
	g := newTestGroup(t)
	for key := range 1000 {
		g.debit(g.check(key, 1, window(1, time.Second)))
	}
	if !g.replica.Timed() {
		t.Error("a table with keys does not request ticks")
	}
	g.replica.Advance(g.at + time.Second)
	if g.replica.Timed() || len(g.replica.state.tables) != 0 {
		t.Errorf("after all keys expired: %+v", g.Stats("api"))
	}
}

// After a reset, no entry of the new period keeps a node whose clock is behind from counting in the old one.
func TestLateDebitAfterAResetAddsToThePreviousCount(t *testing.T) {
	g := newTestGroup(t)
	quota := Rate{Kind: Month, N: 30}
	g.debit(g.check(1, 25, quota))
	g.passToEndOf(Month)
	g.debit(g.check(1, 1, quota))
	_, err := g.Reset(t.Context(), "api", testKey(1), g.wall)
	g.must(err)

	late := g.check(1, 1, quota)
	late.Now = late.Now.Add(-time.Second)
	g.debit(late)
	g.debit(g.check(1, 2, quota))
	g.wantUsage(1, Month, 26, 2)
}

func TestLateCostWithOldRatesKeepsTheNewWindow(t *testing.T) {
	for _, old := range []Rate{window(1000, 2*time.Second), window(1000, 2*time.Hour)} {
		g := newTestGroup(t)
		hourly := window(1000, time.Hour)
		reserved, err := g.Debit(t.Context(), []Check{g.check(1, 1, old)}, Terms{TTL: time.Minute})
		if err != nil {
			t.Fatal(err)
		}
		g.debit(g.check(1, 499, hourly))

		if _, err := g.Settle(t.Context(), reserved.Reservation, 99, nil); err != nil {
			t.Fatal(err)
		}

		elsewhere := newTestGroup(t)
		elsewhere.report(1, 1, true, old, 1)
		g.Do(t.Context(), markReplaced(elsewhere.log[len(elsewhere.log)-1]))

		g.pass(time.Minute)
		g.want(g.check(1, 1, hourly), true, 400)
	}
}
