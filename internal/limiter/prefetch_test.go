package limiter

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/cachefsm/op"
	"github.com/cohortd/cohort/cachefsm/ratelimit"
	"github.com/cohortd/cohort/internal/host"
	"github.com/cohortd/cohort/internal/sys/clock"
)

func testBatch(tokens int64) *batch {
	return newBatch(&ratelimit.Grant{Tokens: tokens}, clock.Reading{})
}

func TestBatchExpiresOnTheFasterClockWithAMargin(t *testing.T) {
	// An old reading of a slow clock shows this when a fast leader's clock shows the lifetime.
	const slowest = ratelimit.TokenLifetime*99/101 - maxReadingAge
	for now, want := range map[clock.Reading]bool{
		{Boot: spendLimit - 1, Mono: spendLimit - 1, Raw: spendLimit - 1}: true,
		{Boot: slowest, Mono: slowest, Raw: slowest}:                      false,
		{Boot: time.Hour}: false, // suspended
		{Raw: spendLimit}: false, // slewed
	} {
		b := testBatch(5)
		if _, ok := b.spend(now); ok != want || b.finished(now) == want {
			t.Errorf("at %+v: spent %t, finished %t", now, ok, b.finished(now))
		}
	}
}

func TestReadingIsReusedOnlyWhileRecentOnBothClocks(t *testing.T) {
	for name, tt := range map[string]struct {
		mono, wall, boot time.Duration // elapsed on each clock
		reused           bool
	}{
		"recent":              {maxReadingAge - 1, maxReadingAge - 1, maxReadingAge - 1, true},
		"old":                 {maxReadingAge, 0, maxReadingAge, false},
		"suspended":           {0, time.Hour, time.Hour, false},
		"suspended, set back": {0, -time.Minute, time.Hour, false},
	} {
		runHot(t, func(t *testing.T, c *hotCluster) {
			var cache readingCache
			first := cache.now(c)
			time.Sleep(tt.boot)
			last := cache.last.Load()
			last.mono, last.wall = time.Now().Add(-tt.mono), time.Now().Add(-tt.wall).UnixNano()
			if reused := cache.now(c) == first; reused != tt.reused {
				t.Errorf("%s: reused is %t", name, reused)
			}
		})
	}
}

func TestEachTokenIsEitherSpentOrReturned(t *testing.T) {
	b := testBatch(3000)
	var spent, returned atomic.Int64
	var wg sync.WaitGroup
	for range 4 {
		wg.Go(func() {
			for range 1000 {
				if _, ok := b.spend(clock.Reading{}); ok && spent.Add(1) == 2000 {
					returned.Add(b.close().Tokens)
				}
			}
		})
	}
	wg.Wait()
	if again := b.close().Tokens; spent.Load()+returned.Load() != 3000 || again != 0 {
		t.Errorf("%d spent, %d returned, and %d returned again", spent.Load(), returned.Load(), again)
	}
}

func TestHotKeysAsksOneRequestToPrefetchTheDemand(t *testing.T) {
	h, now := new(hotKeys), time.Now()
	observe := func(requests int, last int64) {
		t.Helper()
		for i := 1; i <= requests; i++ {
			if _, want := h.observe(1, now); i < requests && want != 0 || i == requests && want != last {
				t.Fatalf("request %d of %d: want = %d", i, requests, want)
			}
		}
	}
	observe(hotDemand+1, hotDemand)
	observe(83, 0) // a prefetch is in flight
	h.fetched(1, nil, now, now)
	observe(1, 0)
	now = now.Add(prefetchBackoff)
	observe(1, 101)

	first := testBatch(100)
	h.fetched(1, first, now, now)
	observe(1, 0)
	first.left.Store(25)
	observe(1, 103)
	second := testBatch(100)
	h.fetched(1, second, now, now)
	if got, _ := h.observe(1, now); got != [2]*batch{first, second} {
		t.Error("the rest of the first batch is not spent before the second")
	}
	now = now.Add(maxRefillAge)
	observe(1, 105)
	h.fetched(1, testBatch(100), now.Add(-40*time.Millisecond), now) // after a slow commit, the next is due at once
	observe(1, 105)
	observe(2*ratelimit.MaxTokens, 0)
	h.fetched(1, testBatch(0), now, now)
	observe(1, ratelimit.MaxTokens)
	h.fetched(1, nil, now, now)
	now = now.Add(2 * demandInterval)
	observe(hotDemand, 0) // the key has become cold
}

func TestColdKeysNeitherPrefetchNorDisplaceAHotKey(t *testing.T) {
	h, now, asked := new(hotKeys), time.Now(), 0
	allocs := testing.AllocsPerRun(1, func() {
		for i := range uint64(1000) { // all in one bucket
			if _, want := h.observe((i+1)*hotBuckets, now); want > 0 {
				t.Errorf("cold key %d prefetches", i)
			}
			if i%2 == 0 {
				_, want := h.observe(0, now)
				asked += int(want)
			}
		}
	})
	if asked != hotDemand || allocs > 0 {
		t.Errorf("the hot key asked for %d tokens; %v allocations", asked, allocs)
	}
}

// hotCluster is the real state machine without raft, for several running Limiters. It needs virtual time.
type hotCluster struct {
	t           *testing.T
	definitions []Definition
	replica     *ratelimit.Replica
	start       time.Time
	delay       atomic.Int64 // of the next result
	lost        atomic.Bool  // the quorum

	mu       sync.Mutex
	ops      uint64
	instants int           // distinct times at which ops were submitted
	last     time.Duration // the latest of those
}

func runHot(t *testing.T, test func(*testing.T, *hotCluster), definitions ...string) {
	synctest.Test(t, func(t *testing.T) {
		c := &hotCluster{t: t, replica: ratelimit.NewReplica(), start: time.Now()}
		for _, text := range definitions {
			c.definitions = append(c.definitions, mustParse(t, text))
		}
		test(t, c)
	})
}

func (c *hotCluster) Do(ctx context.Context, o []byte) (op.Result, error) {
	c.mu.Lock()
	c.ops++
	at := time.Since(c.start) + time.Hour
	if at != c.last {
		c.instants, c.last = c.instants+1, at
	}
	c.replica.Advance(at)
	r := c.replica.Apply(c.ops, at, o)
	c.mu.Unlock()
	if delay := time.Duration(c.delay.Swap(0)); delay > 0 {
		select {
		case <-time.After(delay):
		case <-ctx.Done():
		}
	}
	return r, ctx.Err()
}

func (c *hotCluster) Now() clock.Reading {
	d := time.Since(c.start)
	return clock.Reading{Boot: d, Mono: d, Raw: d}
}

func (c *hotCluster) Voters() int { return 3 }

func (c *hotCluster) WithoutQuorum() time.Duration {
	if c.lost.Load() {
		return time.Hour
	}
	return 0
}

// node starts a Limiter, and returns a function that stops it.
func (c *hotCluster) node() (l *Limiter, stop func()) {
	l = New(c.definitions, slog.New(slog.DiscardHandler))
	l.Connect(Cluster{Counts: ratelimit.NewClient(c, c.replica, nil), Quorum: c, Clock: c})
	l.Register(host.New())
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	wg.Go(func() { l.Run(ctx, func() {}) })
	synctest.Wait()
	stop = func() { cancel(); wg.Wait() }
	c.t.Cleanup(stop)
	return l, stop
}

// send checks one key n times, and returns the number of admissions.
func (c *hotCluster) send(l *Limiter, limits string, n int) (admitted int) {
	for range n {
		d, err := l.Check(context.Background(), limits, api.LimitKey{Key: alice}, 0)
		if err != nil {
			c.t.Errorf("Check: %v", err)
		} else if d.Allowed {
			admitted++
		}
	}
	return admitted
}

func (c *hotCluster) used(l *Limiter, limit string) int64 {
	s, err := l.Show(context.Background(), limit, api.LimitKey{Key: alice})
	if err != nil {
		c.t.Fatal(err)
	}
	return s.Rates[0].Limit - s.Rates[0].Remaining
}

func TestHotKeyIsAdmittedFromMemoryAndCountedPerRequest(t *testing.T) {
	runHot(t, func(t *testing.T, c *hotCluster) {
		l, _ := c.node()
		for range 1000 {
			c.send(l, "a,b", 5)
			time.Sleep(time.Millisecond)
		}
		time.Sleep(ratelimit.TokenLifetime + returnInterval)
		synctest.Wait()
		if a, b := c.used(l, "a"), c.used(l, "b"); a != 5000 || b != 15_000 || c.ops > 100 {
			t.Errorf("after the traffic stopped: %d and %d used, in %d ops", a, b, c.ops)
		}
		top, _ := l.Top(t.Context(), "a", 1)
		if s := l.List()[0]; s.Allowed != 5000 || s.Prefetched < 4900 || s.Prefetches == 0 || top.Keys[0].Allowed != 5000 {
			t.Errorf("status %+v, top %+v", s, top)
		}
	}, "name=a,rate=1000000/m,rate=100000/s", "name=b,rate=1000000/h,cost=3")
}

// Ops that are submitted at the same time can share a log entry.
func TestTokensAreReturnedTogetherWithAPrefetch(t *testing.T) {
	runHot(t, func(t *testing.T, c *hotCluster) {
		l, _ := c.node()
		sendForASecond := func() {
			for range 1000 {
				c.send(l, "a", 1)
				time.Sleep(time.Millisecond)
			}
			synctest.Wait()
		}
		sendForASecond()
		ops, instants, prefetches := c.ops, c.instants, l.List()[0].Prefetches
		sendForASecond()
		ops, instants, prefetches = c.ops-ops, c.instants-instants, l.List()[0].Prefetches-prefetches
		if prefetches == 0 || ops != 2*prefetches || uint64(instants) != prefetches {
			t.Errorf("%d prefetches among %d ops, at %d different times", prefetches, ops, instants)
		}
	}, "name=a,rate=1000000/m")
}

func TestHeadersCountDownAcrossPrefetchedTokens(t *testing.T) {
	runHot(t, func(t *testing.T, c *hotCluster) {
		l, _ := c.node()
		for i := 1; i <= hotDemand+10; i++ {
			d, _ := l.Check(t.Context(), "a", api.LimitKey{Key: alice}, 0)
			h := http.Header{}
			d.SetHeaders(h)
			if got, want := h.Get("RateLimit"), fmt.Sprintf(`"a";r=%d;t=60`, 10_000-i); got != want {
				t.Errorf("request %d: RateLimit is %s, want %s", i, got, want)
			}
		}
		if s := l.List()[0]; s.Prefetched != 9 {
			t.Errorf("%d tokens spent, want 9", s.Prefetched)
		}
	}, "name=a,rate=10000/m")
}

func TestNothingIsPrefetchedForIneligibleLimits(t *testing.T) {
	runHot(t, func(t *testing.T, c *hotCluster) {
		l, _ := c.node()
		for _, limits := range []string{"small", "short", "large,quota"} {
			c.send(l, limits, 200)
		}
		for _, s := range l.List() {
			if s.Prefetches > 0 || s.Allowed < 200 {
				t.Errorf("got %+v", s)
			}
		}
	}, "name=small,rate=280/m", "name=short,rate=100000/500ms", "name=quota,rate=100000/day", "name=large,rate=100000/m")
}

// Tokens stay counted longest in relation to a period of 1 s.
func TestSaturatedHotKeyGetsMostOfItsRate(t *testing.T) {
	const rate, seconds, burstsPerSecond = 2000, 10, 100
	for _, nodes := range []int{1, 3} {
		runHot(t, func(t *testing.T, c *hotCluster) {
			all := make([]*Limiter, nodes)
			for i := range all {
				all[i], _ = c.node()
			}
			admitted := 0
			for range seconds * burstsPerSecond {
				for _, l := range all {
					admitted += c.send(l, "a", 3*rate/burstsPerSecond/nodes)
				}
				time.Sleep(time.Second / burstsPerSecond)
			}
			percent, spent := admitted*100/(rate*seconds), all[0].List()[0].Prefetched
			t.Logf("%d nodes: %d %% of the rate admitted; the first node spent %d tokens", nodes, percent, spent)
			if percent < 85 || spent == 0 {
				t.Error("want at least 85 %, with prefetched tokens")
			}
		}, fmt.Sprintf("name=a,rate=%d/s", rate))
	}
}

// The result of a prefetch arrives when its tokens have expired and another node has used up the rate.
func TestTokensThatArriveLateAreNotSpent(t *testing.T) {
	runHot(t, func(t *testing.T, c *hotCluster) {
		slow, _ := c.node()
		other, _ := c.node()
		c.send(slow, "a", hotDemand)
		c.delay.Store(int64(3 * time.Second))
		var wg sync.WaitGroup
		wg.Go(func() { c.send(slow, "a", 1) })
		time.Sleep(2900 * time.Millisecond)
		admitted := c.send(other, "a", 1100)
		wg.Wait()
		if admitted += c.send(slow, "a", 10); admitted != 1000 || slow.List()[0].Prefetches != 1 {
			t.Errorf("%d admissions within 100 ms, want 1000; %+v", admitted, slow.List()[0])
		}
	}, "name=a,rate=1000/s")
}

func TestTokensAreReturnedAfterADisconnectAndOnShutdown(t *testing.T) {
	runHot(t, func(t *testing.T, c *hotCluster) {
		l, stop := c.node()
		c.send(l, "a", hotDemand)
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		l.Check(ctx, "a", api.LimitKey{Key: alice}, 0)
		c.send(l, "a", 2)
		if got := c.used(l, "a"); got != 2*hotDemand+1 {
			t.Errorf("%d used with a batch, want %d", got, 2*hotDemand+1)
		}
		stop()
		c.send(l, "a", 20)
		if got := c.used(l, "a"); got != hotDemand+23 {
			t.Errorf("%d used after the shutdown, want %d", got, hotDemand+23)
		}
	}, "name=a,rate=10000/m")
}

func TestUnansweredPrefetchDelaysOnlyItsOwnRequest(t *testing.T) {
	runHot(t, func(t *testing.T, c *hotCluster) {
		l, _ := c.node()
		c.send(l, "a", hotDemand)
		c.delay.Store(int64(time.Hour))
		result := make(chan error)
		go func() {
			_, err := l.Check(t.Context(), "a", api.LimitKey{Key: alice}, 0)
			result <- err
		}()
		synctest.Wait()
		if got := c.send(l, "a", 50); got != 50 || time.Since(c.start) > 0 {
			t.Errorf("%d admissions after %v", got, time.Since(c.start))
		}
		if err := <-result; !errors.Is(err, ErrUnavailable) || time.Since(c.start) != maxWait {
			t.Errorf("after %v: %v", time.Since(c.start), err)
		}
		c.lost.Store(true)
		if got, s := c.send(l, "a", 4000), l.List()[0]; got != 3334 || s.Fallbacks != 4000 || s.Prefetched > 0 {
			t.Errorf("%d admissions without a quorum, want a third of the rate; %+v", got, s)
		}
	}, "name=a,rate=10000/m")
}
