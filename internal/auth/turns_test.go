package auth

import (
	"context"
	"fmt"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
	"unicode"

	"golang.org/x/crypto/bcrypt"

	"github.com/cohortd/cohort/router"
)

// delayedBackend accepts the password "right" for any user. Like a server across the network, it takes time to respond.
type delayedBackend struct {
	denyAllBackend
	BackendOptions
	acceptDelay, rejectDelay time.Duration
	calls, running           atomic.Int64
}

func (b *delayedBackend) Authenticate(ctx context.Context, c Credentials) Result {
	b.calls.Add(1)
	b.running.Add(1)
	defer b.running.Add(-1)

	res, delay := Result{}, b.rejectDelay
	if c.Password == "right" {
		res, delay = Result{Outcome: Accept, User: c.User}, b.acceptDelay
	}

	select {
	case <-time.After(delay):
		return res
	case <-ctx.Done():
		return Result{Outcome: Unavailable, Reason: ctx.Err().Error()}
	}
}

// newDelayedRouter returns a router whose action "delayed" has a delayedBackend with the options in args.
func newDelayedRouter(t testing.TB, throttle, args string, actions ...string) (*router.Router, *delayedBackend) {
	t.Helper()
	limits, err := ParseThrottle(throttle)
	if err != nil {
		t.Fatal(err)
	}
	keys, err := ParseKeyValues(args, ';')
	if err != nil {
		t.Fatal(err)
	}
	opts, err := ParseBackendOptions(keys)
	if err != nil {
		t.Fatal(err)
	}

	b := &delayedBackend{BackendOptions: opts, rejectDelay: time.Second}
	stack := New(Config{Throttle: limits})
	t.Cleanup(func() { stack.Close() })
	build := func(string, *router.RuleScope) (Authenticator, error) { return b, nil }
	return newTestRouter(t, Basic(stack).With(stack.Registry(map[string]BackendFactory{"delayed": build})), actions...), b
}

// loginWithin returns the status of a login by a client that disconnects after timeout.
func loginWithin(s *router.Router, timeout time.Duration, addr, user, password string) int {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	req := httptest.NewRequestWithContext(ctx, "GET", "/", nil)
	req.RemoteAddr = addr
	req.SetBasicAuth(user, password)
	w := httptest.NewRecorder()
	s.ServeHTTP(w, req)
	return w.Code
}

func TestGuessesAreBoundedWhateverTheTiming(t *testing.T) {
	const client = "10.0.0.1:1"
	for name, tt := range map[string]struct {
		addr              string
		users             int
		interval, timeout time.Duration
		limit             int64
	}{
		"at once":                {client, 1, 0, time.Hour, 5},
		"at once, many users":    {client, 500, 0, time.Hour, 20},
		"at once, local":         {"127.0.0.1:1", 1, 0, time.Hour, 10},
		"disconnect":             {client, 1, 50 * time.Millisecond, 10 * time.Millisecond, 5},
		"disconnect, many users": {client, 500, 50 * time.Millisecond, 10 * time.Millisecond, 20},
	} {
		file := "R," + passwordFile(t, "other:"+sshaHash("x", "x"))
		for _, chain := range [][]string{{"delayed:"}, {"delayed-next:", "basicauth:" + file}, {"basicauth-next:" + file, "delayed:"}} {
			for _, args := range []string{"", "cache=0"} {
				synctest.Test(t, func(t *testing.T) {
					s, b := newDelayedRouter(t, DefaultThrottle, args, chain...)
					var guesses sync.WaitGroup
					for i := range 500 {
						guesses.Go(func() { loginWithin(s, tt.timeout, tt.addr, fmt.Sprint("u", i%tt.users), fmt.Sprint(i)) })
						time.Sleep(tt.interval)
					}

					guesses.Wait()
					if n := b.calls.Load(); n < tt.limit || n > 2*tt.limit {
						t.Errorf("%s, %q, %q: %d guesses were checked, want %d to %d", name, chain, args, n, tt.limit, 2*tt.limit)
					}
				})
			}
		}
	}
}

func TestDisconnectDuringBcryptIsCounted(t *testing.T) {
	hash, err := bcrypt.GenerateFromPassword([]byte("right"), bcrypt.MinCost)
	if err != nil {
		t.Fatal(err)
	}

	path := passwordFile(t, "u:"+string(hash))
	synctest.Test(t, func(t *testing.T) {
		s, _ := newDelayedRouter(t, DefaultThrottle, "", "basicauth:R,"+path)
		for i := range 5 {
			loginWithin(s, 0, "10.0.0.1:1", "u", fmt.Sprint(i))
		}
		checkResponse(t, loginFrom(s, "10.0.0.1:1", "u", "right"), 429, "300")
	})
}

// After a ban, the limit allows one more failure in the same window.
func TestExpiredBanAllowsOneGuessAtATime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, b := newDelayedRouter(t, "pair=5/3600,ban=10", "", "delayed:")
		for round := range 2 {
			b.calls.Store(0)
			var guesses sync.WaitGroup
			for i := range 50 {
				guesses.Go(func() { loginFrom(s, "10.0.0.1:1", "u", fmt.Sprint(round, i)) })
			}
			guesses.Wait()
			time.Sleep(time.Minute)
		}

		if n := b.calls.Load(); n != 1 {
			t.Errorf("%d guesses were checked after the ban, want 1", n)
		}
	})
}

// If a cached password overtook the waiting guesses, a guesser at the user's address would recognize it.
func TestCacheDoesNotConfirmGuessBeyondLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, _ := newDelayedRouter(t, DefaultThrottle, "", "delayed:")
		checkResponse(t, loginFrom(s, "10.0.0.1:1", "u", "right"), 200, "")
		var guesses sync.WaitGroup
		for i := range 100 {
			guesses.Go(func() { loginFrom(s, "10.0.0.1:1", "u", fmt.Sprint(i)) })
		}

		synctest.Wait()
		if got := loginFrom(s, "10.0.0.1:1", "u", "right").Code; got != 429 {
			t.Errorf("guess 101 returned %d, want 429", got)
		}
		guesses.Wait()
	})
}

func TestHonestClientsAreNotThrottled(t *testing.T) {
	for name, tt := range map[string]struct {
		args            string
		users, requests int
		within          time.Duration
	}{
		"browser":                  {"", 1, 100, 4 * time.Second},
		"WebDAV client":            {"cache=0", 1, 100, 4 * time.Second},
		"users behind one address": {"", 200, 1000, time.Minute},
	} {
		for _, chain := range [][]string{{"delayed:"}, {"basicauth-next:R,a:1", "delayed:"}} {
			synctest.Test(t, func(t *testing.T) {
				s, b := newDelayedRouter(t, DefaultThrottle, tt.args, chain...)
				b.acceptDelay = 3 * time.Second
				var failed atomic.Int64
				var requests sync.WaitGroup
				for i := range tt.requests {
					requests.Go(func() {
						start := time.Now()
						got := loginFrom(s, "10.0.0.1:1", fmt.Sprint("u", i%tt.users), "right").Code
						if got != 200 || time.Since(start) > tt.within {
							failed.Add(1)
						}
					})
				}

				requests.Wait()
				if n := failed.Load(); n > 0 {
					t.Errorf("%s, %q: %d logins failed or took over %v", name, chain, n, tt.within)
				}
			})
		}
	}
}

func TestUsersOfLaterBackendDoNotKeepWaitingForRejections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const users = 200
		var passwords strings.Builder
		for i := range users {
			fmt.Fprintf(&passwords, "u%d:{SHA}W6ph5Mm5Pz8GgiULbPgzG37mj9g=\n", i)
		}
		file := filepath.Join(t.TempDir(), "users")
		if err := os.WriteFile(file, []byte(passwords.String()), 0o600); err != nil {
			t.Fatal(err)
		}

		s, b := newDelayedRouter(t, DefaultThrottle, "cache=60", "delayed-next:", "basicauth:R,"+file)
		logIn := func() {
			var requests sync.WaitGroup
			for i := range users {
				requests.Go(func() { checkResponse(t, loginFrom(s, "10.0.0.1:1", fmt.Sprint("u", i), "password"), 200, "") })
			}
			requests.Wait()
		}

		logIn()
		time.Sleep(10 * time.Second)
		start := time.Now()
		logIn()
		if waited := time.Since(start); waited > 0 {
			t.Errorf("the users waited for %v", waited)
		}

		time.Sleep(time.Minute)
		logIn()
		if n := b.calls.Load(); n != 2*users {
			t.Errorf("the first backend got %d calls, want %d", n, 2*users)
		}
	})
}

// The first backend of a chain does not know the user, and the client disconnects before the second has accepted it.
func TestDisconnectIsNotFailure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, b := newDelayedRouter(t, DefaultThrottle, "cache=0", "basicauth-next:R,a:1", "delayed:")
		b.acceptDelay = time.Second
		var requests sync.WaitGroup
		for i := range 100 {
			requests.Go(func() { loginWithin(s, time.Millisecond, "10.0.0.1:1", fmt.Sprint("u", i), "right") })
		}

		requests.Wait()
		checkResponse(t, loginFrom(s, "10.0.0.1:1", "u0", "right"), 200, "")
	})
}

// interruptions are rules that keep a rejected request from the rest of its chain.
var interruptions = []string{"return:403", "setuser:guest", "last:"}

func TestInterruptedChainCountsGuesses(t *testing.T) {
	for _, rule := range interruptions {
		synctest.Test(t, func(t *testing.T) {
			s, b := newDelayedRouter(t, DefaultThrottle, "", "delayed-next:", rule, "basicauth-next:R,a:1", "basicauth:R,b:2")
			countStatuses(100, func(i int) int { return loginFrom(s, "10.0.0.1:1", "u", fmt.Sprint(i)).Code })
			if n := b.calls.Load(); n < 5 || n > 10 {
				t.Errorf("%s: %d guesses were checked, want 5 to 10", rule, n)
			}
		})
	}
}

func TestInterruptedChainDoesNotLockOutLaterUsers(t *testing.T) {
	for _, rule := range interruptions {
		synctest.Test(t, func(t *testing.T) {
			// The first backend has another password for u0.
			s, _ := newDelayedRouter(t, DefaultThrottle, "cache=0", "basicauth-next:R,u0:1", rule, "basicauth-next:R,b:2", "delayed:")
			for i := range 200 {
				if loginFrom(s, "10.0.0.1:1", fmt.Sprint("u", i%25), "right").Code == 429 {
					t.Fatalf("%s: login %d was throttled", rule, i)
				}
			}
		})
	}
}

func TestWaitingGuessesDoNotKeepUserOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, _ := newDelayedRouter(t, DefaultThrottle, "", "delayed:")
		var guesses sync.WaitGroup
		for i := range 500 {
			guesses.Go(func() { loginFrom(s, fmt.Sprintf("10.0.0.%d:1", i%10), "u", fmt.Sprint(i)) })
		}

		synctest.Wait()
		start := time.Now()
		checkResponse(t, loginFrom(s, "10.1.0.1:1", "u", "right"), 200, "")
		checkResponse(t, loginFrom(s, "10.0.0.1:1", "neighbor", "right"), 200, "")
		if waited := time.Since(start); waited > 0 {
			t.Errorf("the users waited for %v", waited)
		}
		guesses.Wait()
	})
}

func TestChecksThatOutliveClientsAreBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, b := newDelayedRouter(t, DefaultThrottle, "", "delayed:")
		b.rejectDelay = time.Hour
		var returned atomic.Int64
		for i := range 500 {
			go func() {
				loginWithin(s, time.Millisecond, "10.0.0.1:1", fmt.Sprint("u", i), "wrong")
				returned.Add(1)
			}()
		}

		time.Sleep(time.Second)
		if b.running.Load() != 20 || returned.Load() != 480 {
			t.Errorf("%d checks are running and %d requests have ended, want 20 and 480", b.running.Load(), returned.Load())
		}

		time.Sleep(DefaultTimeout)
		if b.running.Load() != 0 || returned.Load() != 500 {
			t.Errorf("after the timeout, %d checks are running and %d requests have ended", b.running.Load(), returned.Load())
		}
		checkResponse(t, loginFrom(s, "10.0.0.1:1", "u0", "right"), 200, "") // a timeout is not a failure
	})
}

func TestNamesThatFoldEquallyShareBudget(t *testing.T) {
	for r := range unicode.MaxRune {
		other := unicode.SimpleFold(r)
		if other != r && normalizeUser(string(r)) != normalizeUser(string(other)) {
			t.Errorf("%U and %U have separate budgets", r, other)
		}
	}
}

// BenchmarkCachedRequest measures a whole request whose login is cached.
func BenchmarkCachedRequest(b *testing.B) {
	s, _ := newDelayedRouter(b, DefaultThrottle, "", "delayed:")
	req := httptest.NewRequest("GET", "/", nil)
	req.SetBasicAuth("alice", "right")
	b.ReportAllocs()
	for b.Loop() {
		s.ServeHTTP(httptest.NewRecorder(), req)
	}
}
