package ratelimit

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/cohortd/cohort/cachefsm/op"
)

// prefetch checks the number of granted tokens.
func (g *testGroup) prefetch(want, granted int64, checks ...Check) *Grant {
	g.t.Helper()
	_, grant, err := g.Prefetch(context.Background(), checks, want)
	if err != nil || (grant == nil) != (granted == 0) || grant != nil && grant.Tokens != granted {
		g.t.Fatalf("op %d: Prefetch = %+v, %v; want %d tokens", len(g.log), grant, err, granted)
	}
	return grant
}

func (g *testGroup) giveBack(grant *Grant, tokens int64) {
	g.t.Helper()
	if err := g.Return(context.Background(), []Unused{{grant, tokens}}); err != nil {
		g.t.Fatal(err)
	}
}

// wantUsed checks how much of each rate of c is used, by a debit that is refused.
func (g *testGroup) wantUsed(c Check, want int64) {
	g.t.Helper()
	c.Cost = MaxCount + 1
	for _, r := range g.debit(c).Limits[0].Rates {
		if got := r.N - r.Remaining; got != want {
			g.t.Fatalf("op %d: %d of %+v used, want %d", len(g.log), got, r.Rate, want)
		}
	}
}

func TestGrantIsClampedToAShareOfTheTightestRate(t *testing.T) {
	large := window(1e9, time.Second)
	for name, c := range map[string]struct {
		rates               []Rate
		cost, want, granted int64
	}{
		"as requested":    {[]Rate{large}, 1, 500, 500},
		"share":           {[]Rate{large, window(1857, time.Hour)}, 1, MaxTokens, 100},
		"share with cost": {[]Rate{window(18570, time.Hour)}, 10, MaxTokens, 100},
		"smallest limit":  {[]Rate{window(273, time.Hour)}, 1, MaxTokens, 1},
		"small limit":     {[]Rate{window(272, time.Hour)}, 1, MaxTokens, 0},
		"largest numbers": {[]Rate{window(MaxCount, MaxPeriod)}, MaxCount / 1024, MaxTokens, 47},
		"cost too high":   {[]Rate{large}, math.MaxInt64, MaxTokens, 0},
		"short window":    {[]Rate{large, window(1e9, time.Second-1)}, 1, 10, 0},
		"calendar quota":  {[]Rate{large, {Kind: Day, N: 1e9}}, 1, 10, 0},
		"concurrency":     {[]Rate{large, {Kind: Concurrency, N: MaxConcurrency}}, 1, 10, 0},
	} {
		t.Run(name, func(t *testing.T) {
			g := newTestGroup(t)
			other := g.check(2, 3, large)
			other.Limit = "other"
			g.prefetch(c.want, c.granted, other, g.check(1, c.cost, c.rates...))
			if c.cost > MaxCount {
				g.wantUsed(other, 0)
				return
			}
			g.wantUsed(other, 3*(1+c.granted))
			if c.granted > 0 {
				g.wantUsed(g.check(1, 1, c.rates...), c.cost*(1+c.granted))
			}
		})
	}
}

func TestGrantFollowsOverridesAndShadowLimits(t *testing.T) {
	g := newTestGroup(t)
	large := g.check(1, 1, window(1e6, time.Minute))
	shadow := g.check(1, 2, window(1, time.Minute))
	shadow.Limit, shadow.Shadow = "trial", true
	g.prefetch(10, 0, large, shadow)
	g.wantUsed(large, 1)
	if err := g.Set(t.Context(), "api", large.Key, []Rate{{Kind: Day, N: 1e6}}); err != nil {
		t.Fatal(err)
	}
	g.prefetch(10, 0, large)
}

func TestStateMachineRejectsPrefetchAndReturnOutOfRange(t *testing.T) {
	g := newTestGroup(t)
	c := g.check(1, 1, window(1e9, time.Second))
	grant := g.prefetch(10, 10, c)
	var ops [][]byte
	for _, n := range []int64{-1, math.MinInt64, math.MaxInt64, MaxTokens + 1} {
		ops = append(ops, encodePrefetch([]Check{c}, n), encodeReturn([]Unused{{grant, 1}, {grant, n}}))
	}
	ops = append(ops, encodePrefetch([]Check{c}, 0), encodeReturn(slices.Repeat([]Unused{{grant, 1}}, maxReturns+1)))
	for i, o := range ops {
		if r, _ := g.Do(t.Context(), o); r.Code != op.Invalid {
			t.Errorf("op %d returned %v", i, r.Code)
		}
	}
	g.wantUsed(c, 11)
	if _, _, err := g.Prefetch(t.Context(), []Check{c}, 0); !errors.Is(err, ErrInvalid) {
		t.Errorf("Prefetch of no tokens returned %v", err)
	}
}

func TestTokensExpireOnePeriodAfterTheirLifetime(t *testing.T) {
	// An ordinary debit during the lifetime is in an earlier bucket of the short window, and in the same bucket of the long.
	for period, usedAtEnd := range map[time.Duration]int64{time.Second: 100, 16 * time.Second: 102} {
		g := newTestGroup(t)
		c := g.check(1, 1, window(10_000, period))
		g.prefetch(100, 100, c)
		g.pass(time.Millisecond)
		if d := g.want(c, true, 10_000-102); d.Limits[0].Rates[0].Reset > period {
			t.Errorf("Reset = %v, which is longer than the period", d.Limits[0].Rates[0].Reset)
		}
		g.pass(period + TokenLifetime - time.Millisecond - 1)
		g.wantUsed(c, usedAtEnd)
		g.pass(1)
		g.wantUsed(c, 0)
	}
}

func TestWindowWithTokensStaysOrderedAndBounded(t *testing.T) {
	g, rng := newTestGroup(t), rand.New(rand.NewPCG(1, 2))
	c := g.check(1, 1, window(1e6, time.Second))
	for range 1000 {
		g.pass(time.Duration(rng.IntN(30)) * time.Millisecond)
		if rng.IntN(8) == 0 {
			g.prefetch(5, 5, c)
		} else {
			g.debit(c)
		}
		es := g.replica.state.table("api").load(nil, 0, g.at)
		if len(es) > 19 || !slices.IsSortedFunc(es, func(a, b entry) int { return int(a.expires - b.expires) }) {
			t.Fatalf("at %v: entries %v", g.at, es)
		}
	}
}

func TestReturnFreesOnlyTheTokensOfItsGrantAndOnlyOnce(t *testing.T) {
	g := newTestGroup(t)
	c := g.check(1, 2, window(1e6, 16*time.Second), window(1e6, time.Hour))
	first, second, late := g.prefetch(100, 100, c), g.prefetch(100, 100, c), g.prefetch(100, 100, c)
	g.wantUsed(c, 606)
	g.giveBack(first, 30)
	g.giveBack(first, 30)
	g.wantUsed(c, 546)
	g.giveBack(&Grant{serial: 999}, 100)
	g.giveBack(second, MaxTokens)
	g.wantUsed(c, 346)
	g.pass(TokenLifetime + returnGrace)
	g.giveBack(late, 100)
	g.wantUsed(c, 346)
}

func TestReturnAfterAChangeToTheKeyFreesNoOtherRequests(t *testing.T) {
	hour := window(1e6, time.Hour)
	for name, c := range map[string]struct {
		change func(*testGroup)
		used   int64 // after 500 further requests and the return
	}{
		"reset":    {func(g *testGroup) { g.Reset(context.Background(), "api", testKey(1)) }, 500},
		"eviction": {func(g *testGroup) { g.maxKeys = 1; g.debit(g.check(2, 1, hour)) }, 500},
		"other N":  {func(g *testGroup) { g.debit(g.check(1, 1, window(1000, time.Hour))) }, 502},
		"other period and back": {func(g *testGroup) {
			g.debit(g.check(1, 1, window(1e6, 10*time.Millisecond), Rate{Kind: Day, N: 5}))
			g.pass(150 * time.Millisecond) // the tokens expire in the shorter window, and the quota keeps the key
		}, 500},
	} {
		t.Run(name, func(t *testing.T) {
			g := newTestGroup(t)
			grant := g.prefetch(100, 100, g.check(1, 1, hour))
			c.change(g)
			g.debit(g.check(1, 500, hour))
			g.giveBack(grant, 100)
			g.wantUsed(g.check(1, 1, hour), c.used)
		})
	}
}

func TestRefusalEndsWhenTokensAreReturned(t *testing.T) {
	g, follower := newTestGroup(t), NewReplica()
	g.replicas = append(g.replicas, follower)
	lagging := NewClient(g, follower, nil)
	rate := window(1857, time.Hour)
	checks := []Check{g.check(1, 1, rate)}
	grant := g.prefetch(100, 100, checks...)
	g.want(g.check(1, 1756, rate), true, 0)
	for _, d := range []Decision{g.debit(checks...), g.Peek(checks)} {
		if d.Allowed || d.Limits[0].RetryAfter != returnGrace {
			t.Errorf("while tokens can be returned: %+v", d)
		}
	}
	g.replicas = g.replicas[:1]
	if err := lagging.Return(t.Context(), []Unused{{grant, 1}}); err != nil {
		t.Fatal(err)
	}
	if !g.Peek(checks).Allowed || !lagging.Peek(checks).Allowed {
		t.Error("Peek refuses after a token was returned")
	}
	g.want(checks[0], true, 0)
	if d := g.debit(checks...); d.Limits[0].RetryAfter < time.Hour {
		t.Errorf("after the grant was closed: %+v", d)
	}
}

func TestSpentTokenCountsDownAndCanBeRefunded(t *testing.T) {
	g := newTestGroup(t)
	c := g.check(1, 5, window(100_000, time.Second))
	grant := g.prefetch(10, 10, c)
	d := grant.Decision(3, 40*time.Millisecond)
	if r := d.Limits[0].Rates[0]; !d.Allowed || r.Remaining != 100_000-4*5 || r.Reset != 960*time.Millisecond {
		t.Errorf("third token: %+v", d)
	}
	g.finish(d, 1)
	g.pass(time.Second) // only the entry of the tokens remains
	g.wantUsed(c, 45)

	if !grant.Covers([]Check{c}) {
		t.Error("the grant does not cover its own check")
	}
	renamed := c
	renamed.Limit = "other"
	for _, checks := range [][]Check{{g.check(2, 5)}, {g.check(1, 6)}, {renamed}, {c, renamed}} {
		if grant.Covers(checks) {
			t.Errorf("the grant covers %+v", checks)
		}
	}
}

// prefetchGroup returns a group with a closed and an open grant.
func prefetchGroup(t testing.TB) (*testGroup, *Grant) {
	g := newTestGroup(t)
	g.Do(t.Context(), encodeInit(Salt{1, 2, 3}))
	checks := []Check{g.check(1, 2, window(10_000, time.Second), window(50_000, time.Minute)), g.check(2, 1, window(9000, time.Hour))}
	checks[1].Limit = "other"
	g.giveBack(g.prefetch(20, 20, checks...), 7)
	g.prefetch(20, 0, g.check(3, 1, window(5, time.Second)))
	return g, g.prefetch(30, 30, checks...)
}

func TestGrantsSurviveASnapshotUntilTheyExpire(t *testing.T) {
	g, open := prefetchGroup(t)
	snapshot := snapshotOf(t, g.replica)
	for n := 1; n < len(snapshot); n++ {
		if _, err := NewReplica().Restore(bytes.NewReader(snapshot[:n])); err == nil {
			t.Fatalf("the first %d of %d bytes were accepted", n, len(snapshot))
		}
	}
	g.replicas = append(g.replicas, restored(t, snapshot))
	g.giveBack(open, 10)
	g.wantUsed(g.check(1, 1, window(10_000, time.Second)), 2*(14+21))
	if !bytes.Equal(snapshotOf(t, g.replicas[0]), snapshotOf(t, g.replicas[1])) {
		t.Error("the replicas differ")
	}
	g.replica.Advance(g.at + TokenLifetime + returnGrace)
	if left := g.replica.state.grants.list; len(left) > 0 {
		t.Errorf("%d grants are left after their lifetime", len(left))
	}
}

func TestPrefetchEncodingMatchesGoldenFile(t *testing.T) {
	g, _ := prefetchGroup(t)
	r := NewReplica()
	var got bytes.Buffer
	for i, o := range g.log {
		r.Advance(g.at)
		fmt.Fprintf(&got, "op       %x\nresult   %x\n", o, op.AppendResult(nil, r.Apply(uint64(i+1), g.at, o)))
	}
	fmt.Fprintf(&got, "snapshot %x\n", snapshotOf(t, r))
	wantGolden(t, "testdata/prefetch.golden", got.Bytes())
}
