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

// newCachedBackend is a back end with a stack around it, and a way to ask.
func newCachedBackend(t *testing.T, opts Common) (*slowBackend, func(password string) Result) {
	t.Helper()
	b := &slowBackend{Common: opts}
	stack := New(Config{})
	t.Cleanup(func() { stack.Close() })
	g := stack.newAction("slow", b)
	return b, func(password string) Result {
		return g.checkCredentials(t.Context(), Credentials{User: "u", Password: password})
	}
}

// A good login counts for a while, a bad one for a moment, and neither for another password.
func TestCacheExpiresPositiveAndNegativeResults(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, ask := newCachedBackend(t, Common{Cache: time.Minute, NegativeCache: 3 * time.Second})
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
				t.Errorf("after %v %q is %v and %d were asked, want %v and %d", tt.after, tt.password, got.Outcome, b.calls(), tt.want, tt.calls)
			}
		}
	})
}

// Until, which a back end says, ends before the action's time.
func TestCacheHonorsResultExpiry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, ask := newCachedBackend(t, Common{Cache: time.Hour, StaleIfError: time.Minute})
		b.until = time.Now().Add(10 * time.Second)
		ask("right")
		time.Sleep(8 * time.Second)
		if ask("right"); b.calls() != 1 {
			t.Errorf("%d asked before Until, want 1", b.calls())
		}
		time.Sleep(time.Second)
		b.unavailable = true
		if got := ask("right"); got.Outcome != Unavailable || b.calls() != 2 {
			t.Errorf("after Until: %v, %d asked, want unavailable, 2", got.Outcome, b.calls())
		}
	})
}

// While the back end cannot tell, a good login counts for a little longer, where the rule says so.
func TestStaleIfError(t *testing.T) {
	for _, stale := range []time.Duration{0, 30 * time.Second} {
		synctest.Test(t, func(t *testing.T) {
			b, ask := newCachedBackend(t, Common{Cache: time.Minute, StaleIfError: stale})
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

// A password that was changed in the back end is forgotten as soon as it is refused.
func TestCacheDropsAcceptAfterReject(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := newCredentialCache(newKeyedHasher(randomKey()), Common{Cache: time.Minute, StaleIfError: time.Minute}, new(sync.WaitGroup))
		now := Accept
		ask := func(context.Context, Credentials) Result { return Result{Outcome: now, User: "u"} }
		k.lookup(t.Context(), Credentials{User: "u", Password: "p"}, 0, ask)
		time.Sleep(time.Minute)
		for _, tt := range []struct{ says, want Outcome }{{Unavailable, Accept}, {Reject, Reject}, {Unavailable, Unavailable}} {
			now = tt.says
			if got := k.lookup(t.Context(), Credentials{User: "u", Password: "p"}, 0, ask); got.Outcome != tt.want {
				t.Errorf("the back end says %v: %v, want %v", tt.says, got.Outcome, tt.want)
			}
		}
	})
}

// Ten thousand equal logins at once are one call; a client that goes away takes nobody with it.
func TestConcurrentIdenticalLoginsShareOneCall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := &slowBackend{Common: Common{Cache: time.Minute}}
		stack := New(Config{})
		g := stack.newAction("slow", b)
		first, leave := context.WithCancel(t.Context())
		var wg sync.WaitGroup
		wg.Go(func() {
			if got := g.checkCredentials(first, Credentials{User: "u", Password: "right"}); got.Outcome != Unavailable {
				t.Errorf("who left is told %v", got.Outcome)
			}
		})
		synctest.Wait()
		for range 10_000 {
			wg.Go(func() {
				if got := g.checkCredentials(t.Context(), Credentials{User: "u", Password: "right"}); got.Outcome != Accept {
					t.Errorf("one of ten thousand is told %v: %s", got.Outcome, got.Reason)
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

// When all clients have left, the call ends too.
func TestCallIsCanceledWhenAllClientsLeave(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		stack := New(Config{})
		g := stack.newAction("slow", &slowBackend{Common: Common{Cache: time.Minute}})
		ctx, leave := context.WithTimeout(t.Context(), time.Millisecond)
		defer leave()
		start := time.Now()
		g.checkCredentials(ctx, Credentials{User: "u", Password: "right"})
		if stack.Close(); time.Since(start) > time.Millisecond {
			t.Errorf("the call went on for %v", time.Since(start))
		}
	})
}

// Without a cache each login is a call of its own: a token that is good once must not be good twice.
func TestCallsAreNotSharedWithoutCache(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, ask := newCachedBackend(t, Common{})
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

// Memory is bounded, short-lived entries make room first, and no password stays in it.
func TestCacheSizeIsBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newCredentialCache(newKeyedHasher(randomKey()), Common{Cache: time.Minute, NegativeCache: time.Second}, new(sync.WaitGroup))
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
			t.Errorf("%d are remembered, want %d", n, maxCacheEntries)
		}
		calls = 0
		for i := range 100 {
			m.lookup(t.Context(), Credentials{User: "good", Password: fmt.Sprint(i)}, 0, ask)
		}
		if calls > 2 { // eight picked of ten thousand are all good ones next to never
			t.Errorf("a flood of bad logins made %d of 100 good ones forgotten", calls)
		}
		if text := fmt.Sprintf("%+v", m.entries.entries); strings.Contains(text, "hunter") {
			t.Error("a password is kept")
		}
	})
}

func TestKeyedHasherSeparatesInputs(t *testing.T) {
	k := newKeyedHasher([]byte("key"))
	seen := map[macSum]string{}
	for _, parts := range [][]string{{"ab", "c"}, {"a", "bc"}, {"abc", ""}, {"", "abc"}, {"abc"}} {
		sum := k.sum(parts...)
		if other, duplicate := seen[sum]; duplicate || sum != k.sum(parts...) {
			t.Errorf("%q has the sum of %s, or two", parts, other)
		}
		seen[sum] = fmt.Sprint(parts)
	}
	if newKeyedHasher([]byte("other")).sum("abc") == k.sum("abc") {
		t.Error("the key does not matter")
	}
}

func TestSemaphoreLimitsConcurrencyAndQueue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := &slowBackend{Common: Common{MaxConcurrent: 2, MaxQueued: 3, Timeout: 2500 * time.Millisecond}}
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
		// Two have their turn, then two more, one more begins and runs out of time, and five find the queue full.
		want := map[string]int{"accepted after 1s": 2, "accepted after 2s": 2, "unavailable after 2.5s": 1, "unavailable after 0s": 5}
		if fmt.Sprint(outcomes) != fmt.Sprint(want) || b.maxActive != 2 {
			t.Errorf("ten logins at once: %v, %d at a time, want %v, 2", outcomes, b.maxActive, want)
		}
		if got := stack.Stats()[0]; got.Busy != 5 || got.Under != 0 || got.Asked != 5 {
			t.Errorf("Stats = %+v", got)
		}
	})
}

// Who waits at the gate in vain leaves its place in the line.
func TestSemaphoreFreesQueueSlotOnCancel(t *testing.T) {
	g := newSemaphore(1, 1)
	if err := g.acquire(t.Context()); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	for range 3 {
		if err := g.acquire(ctx); !errors.Is(err, context.Canceled) {
			t.Errorf("enter = %v, want that it was cancelled", err)
		}
	}
	g.release()
	if err := g.acquire(t.Context()); err != nil {
		t.Error(err)
	}
}
