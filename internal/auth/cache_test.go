package auth

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// newCachedBackend wraps a slowBackend in an action, and returns it with a function that checks a password.
func newCachedBackend(t *testing.T, opts BackendOptions) (*slowBackend, func(password string) Result) {
	t.Helper()
	b := &slowBackend{BackendOptions: opts}
	stack := New(Config{})
	t.Cleanup(func() { stack.Close() })
	g := stack.newAction("slow", b)
	return b, func(password string) Result {
		return g.checkCredentials(t.Context(), Credentials{User: "u", Password: password})
	}
}

// Accepts and rejects are cached with separate TTLs, and neither applies to a different password.
func TestCacheExpiresPositiveAndNegativeResults(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, ask := newCachedBackend(t, BackendOptions{Cache: time.Minute, NegativeCache: 3 * time.Second})
		for _, tt := range []struct {
			after    time.Duration
			password string
			want     Outcome
			calls    int
		}{
			{0, "right", Accept, 1},
			{0, "right", Accept, 1},
			{0, "wrong", Reject, 2},
			{0, "wrong", Reject, 2},
			{3 * time.Second, "wrong", Reject, 3},
			{50 * time.Second, "right", Accept, 3},
			{10 * time.Second, "right", Accept, 4},
		} {
			time.Sleep(tt.after)
			if got := ask(tt.password); got.Outcome != tt.want || b.calls() != tt.calls {
				t.Errorf("after %v %q is %v with %d backend calls, want %v and %d", tt.after, tt.password, got.Outcome, b.calls(), tt.want, tt.calls)
			}
		}
	})
}

// Result.Until takes precedence over a longer cache TTL.
func TestCacheHonorsResultExpiry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, ask := newCachedBackend(t, BackendOptions{Cache: time.Hour, StaleIfError: time.Minute})
		b.until = time.Now().Add(10 * time.Second)
		ask("right")
		time.Sleep(8 * time.Second)
		if ask("right"); b.calls() != 1 {
			t.Errorf("%d backend calls before Until, want 1", b.calls())
		}

		time.Sleep(time.Second)
		b.unavailable = true
		if got := ask("right"); got.Outcome != Unavailable || b.calls() != 2 {
			t.Errorf("after Until: %v, %d backend calls, want unavailable, 2", got.Outcome, b.calls())
		}
	})
}

// With stale_if_error, an expired Accept stays valid for a limited time while the backend is unavailable.
func TestStaleIfError(t *testing.T) {
	for _, stale := range []time.Duration{0, 30 * time.Second} {
		synctest.Test(t, func(t *testing.T) {
			b, ask := newCachedBackend(t, BackendOptions{Cache: time.Minute, StaleIfError: stale})
			ask("right")
			b.unavailable = true
			time.Sleep(70 * time.Second)
			want := Unavailable
			if stale > 0 {
				want = Accept
			}

			if got := ask("right"); got.Outcome != want {
				t.Errorf("stale_if_error=%v: 11 s later %v, want %v", stale, got.Outcome, want)
			}
			if got := ask("wrong"); got.Outcome != Unavailable {
				t.Errorf("stale_if_error=%v: another password is %v, want unavailable", stale, got.Outcome)
			}

			time.Sleep(20 * time.Second)
			if got := ask("right"); got.Outcome != Unavailable {
				t.Errorf("stale_if_error=%v: 30 s later %v, want unavailable", stale, got.Outcome)
			}
		})
	}
}

// A Reject replaces a stale Accept, so a password that was changed stops working at once.
func TestCacheDropsAcceptAfterReject(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := newCredentialCache(newKeyedHasher(randomKey()), BackendOptions{Cache: time.Minute, StaleIfError: time.Minute}, new(sync.WaitGroup))
		now := Accept
		ask := func(context.Context, Credentials) Result { return Result{Outcome: now, User: "u"} }
		k.lookup(t.Context(), Credentials{User: "u", Password: "p"}, 0, ask)
		time.Sleep(time.Minute)

		for _, tt := range []struct{ says, want Outcome }{{Unavailable, Accept}, {Reject, Reject}, {Unavailable, Unavailable}} {
			now = tt.says
			if got := k.lookup(t.Context(), Credentials{User: "u", Password: "p"}, 0, ask); got.Outcome != tt.want {
				t.Errorf("backend returns %v: %v, want %v", tt.says, got.Outcome, tt.want)
			}
		}
	})
}

// Ten thousand concurrent identical logins make one backend call. Canceling one request does not affect the others.
func TestConcurrentIdenticalLoginsShareOneCall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := &slowBackend{BackendOptions: BackendOptions{Cache: time.Minute}}
		stack := New(Config{})
		g := stack.newAction("slow", b)
		first, leave := context.WithCancel(t.Context())
		var wg sync.WaitGroup

		wg.Go(func() {
			if got := g.checkCredentials(first, Credentials{User: "u", Password: "right"}); got.Outcome != Unavailable {
				t.Errorf("canceled request got %v", got.Outcome)
			}
		})

		synctest.Wait()
		for range 10_000 {
			wg.Go(func() {
				if got := g.checkCredentials(t.Context(), Credentials{User: "u", Password: "right"}); got.Outcome != Accept {
					t.Errorf("waiting request got %v: %s", got.Outcome, got.Reason)
				}
			})
		}

		synctest.Wait()
		leave()
		wg.Wait()
		if b.calls() != 1 {
			t.Errorf("%d calls, want 1", b.calls())
		}
		if err := stack.Close(); err != nil {
			t.Error(err)
		}
	})
}

// The backend call is canceled when no request waits for it.
func TestCallIsCanceledWhenAllClientsLeave(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		stack := New(Config{})
		g := stack.newAction("slow", &slowBackend{BackendOptions: BackendOptions{Cache: time.Minute}})
		ctx, leave := context.WithTimeout(t.Context(), time.Millisecond)
		defer leave()
		start := time.Now()
		g.checkCredentials(ctx, Credentials{User: "u", Password: "right"})
		if stack.Close(); time.Since(start) > time.Millisecond {
			t.Errorf("backend call kept running for %v", time.Since(start))
		}
	})
}

// Without a cache, every login calls the backend, so that a single-use token cannot be accepted twice.
func TestCallsAreNotSharedWithoutCache(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, ask := newCachedBackend(t, BackendOptions{})
		var wg sync.WaitGroup
		for range 10 {
			wg.Go(func() { ask("right") })
		}
		wg.Wait()
		if b.calls() != 10 {
			t.Errorf("%d calls, want 10", b.calls())
		}
	})
}

// The cache is bounded, evicts short-lived entries first, and stores no passwords.
func TestCacheSizeIsBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newCredentialCache(newKeyedHasher(randomKey()), BackendOptions{Cache: time.Minute, NegativeCache: time.Second}, new(sync.WaitGroup))
		calls := 0
		ask := func(_ context.Context, c Credentials) Result {
			calls++
			if c.User == "good" {
				return Result{Outcome: Accept, User: c.User}
			}
			return Result{}
		}

		for i := range 100 {
			m.lookup(t.Context(), Credentials{User: "good", Password: fmt.Sprint(i)}, 0, ask)
		}
		for i := range 2 * maxCacheEntries {
			m.lookup(t.Context(), Credentials{User: "bad", Password: fmt.Sprint("hunter", i)}, 0, ask)
		}

		if n := m.entries.len(); n != maxCacheEntries {
			t.Errorf("cache has %d entries, want %d", n, maxCacheEntries)
		}
		calls = 0
		for i := range 100 {
			m.lookup(t.Context(), Credentials{User: "good", Password: fmt.Sprint(i)}, 0, ask)
		}

		if calls > 2 { // a sample of 8 from 10,000 entries almost never consists of accepts only
			t.Errorf("a flood of failed logins evicted %d of 100 accepts", calls)
		}
		if text := fmt.Sprintf("%+v", m.entries.entries); strings.Contains(text, "hunter") {
			t.Error("cache contains a password")
		}
	})
}

func TestKeyedHasherSeparatesInputs(t *testing.T) {
	k := newKeyedHasher([]byte("key"))
	seen := map[macSum]string{}
	for _, parts := range [][]string{{"ab", "c"}, {"a", "bc"}, {"abc", ""}, {"", "abc"}, {"abc"}} {
		sum := k.sum(parts...)
		if other, duplicate := seen[sum]; duplicate || sum != k.sum(parts...) {
			t.Errorf("%q collides with %s, or its sum is not deterministic", parts, other)
		}
		seen[sum] = fmt.Sprint(parts)
	}
	if newKeyedHasher([]byte("other")).sum("abc") == k.sum("abc") {
		t.Error("sum does not depend on the key")
	}
}

func TestSemaphoreLimitsConcurrencyAndQueue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := &slowBackend{BackendOptions: BackendOptions{MaxConcurrent: 2, MaxQueued: 3, Timeout: 2500 * time.Millisecond}}
		stack := New(Config{})
		g := stack.newAction("slow", b)
		var mu sync.Mutex
		outcomes := map[string]int{}
		var wg sync.WaitGroup

		for range 10 {
			wg.Go(func() {
				start := time.Now()
				res := g.checkCredentials(t.Context(), Credentials{User: "u", Password: "right"})
				mu.Lock()
				defer mu.Unlock()
				outcomes[fmt.Sprintf("%v after %v", res.Outcome, time.Since(start))]++
			})
		}

		wg.Wait()
		// Two calls run, then two more; the fifth gets the whole timeout after its wait, and five find the queue full.
		want := map[string]int{"accepted after 1s": 2, "accepted after 2s": 2, "accepted after 3s": 1, "unavailable after 0s": 5}
		if fmt.Sprint(outcomes) != fmt.Sprint(want) || b.maxActive != 2 {
			t.Errorf("ten logins at once: %v, %d at a time, want %v, 2", outcomes, b.maxActive, want)
		}
		if got := stack.Stats()[0]; got.QueueFull != 5 || got.InFlight != 0 || got.BackendCalls != 5 {
			t.Errorf("Stats = %+v", got)
		}
	})
}

// A caller that is canceled while waiting frees its place in the queue.
func TestSemaphoreFreesQueueSlotOnCancel(t *testing.T) {
	g := newSemaphore(1, 1)
	if err := g.acquire(t.Context()); err != nil {
		t.Fatal(err)
	}

	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	for range 3 {
		if err := g.acquire(ctx); !errors.Is(err, context.Canceled) {
			t.Errorf("acquire = %v, want context.Canceled", err)
		}
	}

	g.release()
	if err := g.acquire(t.Context()); err != nil {
		t.Error(err)
	}
}
