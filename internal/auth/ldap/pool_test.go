//go:build integration

package ldap

import (
	"context"
	"fmt"
	"io"
	"net"
	"os"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/cohortd/cohort/internal/auth"
	"github.com/cohortd/cohort/internal/testenv"
)

// listen calls each with every connection, and closes them all when the test ends. It gives its address.
func listen(t testing.TB, each func(c net.Conn)) string {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	var mu sync.Mutex
	var all []net.Conn
	var wg sync.WaitGroup
	wg.Go(func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			mu.Lock()
			all = append(all, c)
			mu.Unlock()
			wg.Go(func() { each(c) })
		}
	})
	t.Cleanup(func() {
		l.Close()
		mu.Lock()
		for _, c := range all {
			c.Close()
		}
		mu.Unlock()
		wg.Wait()
	})
	return l.Addr().String()
}

// poll waits until ok, and not for ever.
func poll(t testing.TB, what string, ok func() bool) (took time.Duration) {
	t.Helper()
	start := time.Now()
	for last := start; !ok(); {
		time.Sleep(5 * time.Millisecond)
		now := time.Now()
		took += min(now.Sub(last), 50*time.Millisecond) // the rest of it the machine stood still
		last = now
		if now.Sub(start) > time.Minute {
			t.Fatalf("still not after a minute: %s", what)
		}
	}
	return took
}

// waitForRecovery says how long it takes until alice can log in.
func waitForRecovery(t testing.TB, d *ldapBackend, within time.Duration) {
	t.Helper()
	start := time.Now()
	poll(t, "a login", func() bool { return login(t, d, "alice", "wonderland").Outcome == auth.Accept })
	if took := time.Since(start); took > within {
		t.Errorf("logins are good again after %v, want at most %v", took, within)
	}
}

// resourceUsage is what must be as before when all is over.
type resourceUsage struct{ goroutines, descriptors int }

func currentUsage(t testing.TB) resourceUsage {
	t.Helper()
	return resourceUsage{runtime.NumGoroutine(), descriptors(t)}
}

func descriptors(t testing.TB) int {
	t.Helper()
	all, err := os.ReadDir("/proc/self/fd")
	if err != nil {
		t.Fatal(err)
	}
	return len(all)
}

// checkNoLeaks closes the action and waits until all that it started is gone.
func checkNoLeaks(t testing.TB, d *ldapBackend, before resourceUsage) {
	t.Helper()
	d.Close()
	var after resourceUsage
	for deadline := time.Now().Add(10 * time.Second); time.Now().Before(deadline); time.Sleep(5 * time.Millisecond) {
		if after = currentUsage(t); after.goroutines <= before.goroutines && after.descriptors <= before.descriptors {
			return
		}
	}
	stacks := make([]byte, 1<<16)
	t.Errorf("%+v when all is over, want %+v as before:\n%s", after, before, stacks[:runtime.Stack(stacks, true)])
}

// loginLoad logs alice in all the time, from several sides at once, until stop is called.
type loginLoad struct {
	wg       sync.WaitGroup
	stopped  atomic.Bool
	accepted atomic.Int64 // logins so far
	failed   atomic.Int64 // that were Unavailable
	refused  atomic.Int64 // that were something else: never right
	slowest  atomic.Int64 // nanoseconds
}

func startLoad(t testing.TB, d *ldapBackend) *loginLoad {
	l := &loginLoad{}
	for range 32 {
		l.wg.Go(func() {
			for !l.stopped.Load() {
				start := time.Now()
				switch got := loginWithTimeout(t, d, d.Timeout); got.Outcome {
				case auth.Accept:
					l.accepted.Add(1)
				case auth.Unavailable:
					l.failed.Add(1)
					time.Sleep(time.Millisecond) // as a client does
				default:
					l.refused.Add(1)
				}
				for took := int64(time.Since(start)); ; {
					if slowest := l.slowest.Load(); took <= slowest || l.slowest.CompareAndSwap(slowest, took) {
						break
					}
				}
			}
		})
	}
	return l
}

func (l *loginLoad) stop(t testing.TB) {
	t.Helper()
	l.stopped.Store(true)
	l.wg.Wait()
	if n := l.refused.Load(); n > 0 {
		t.Errorf("%d good logins were refused", n)
	}
	t.Logf("%d logins, %d unavailable, the slowest took %v", l.accepted.Load(), l.failed.Load(), time.Duration(l.slowest.Load()).Round(time.Millisecond))
}

// waitForLogins waits for n further logins, and tells how long.
func (l *loginLoad) waitForLogins(t testing.TB, n int64) time.Duration {
	t.Helper()
	before := l.accepted.Load()
	return poll(t, fmt.Sprintf("%d more logins", n), func() bool { return l.accepted.Load() >= before+n })
}

func TestRecoveryFromServerFaults(t *testing.T) {
	s := newServer(t)
	t.Run("killed under load", func(t *testing.T) {
		before := currentUsage(t)
		d := newTestBackend(t, "url="+s.plain)
		l := startLoad(t, d)
		l.waitForLogins(t, 100)
		s.Kill()
		poll(t, "logins that fail", func() bool { return l.failed.Load() > 100 })
		s.start(testenv.Program(t, "slapd"))
		if took := l.waitForLogins(t, 100); took > 20*time.Second {
			t.Errorf("logins are good again %v after the server is", took)
		}
		l.stop(t)
		checkNoLeaks(t, d, before)
	})
	t.Run("stopped under load", func(t *testing.T) {
		before := currentUsage(t)
		d := newTestBackend(t, "url="+s.plain, "timeout=1")
		l := startLoad(t, d)
		l.waitForLogins(t, 100)
		s.Signal(syscall.SIGSTOP)
		poll(t, "logins that fail", func() bool { return l.failed.Load() > 100 })
		s.Signal(syscall.SIGCONT)
		if took := l.waitForLogins(t, 100); took > 20*time.Second {
			t.Errorf("logins are good again %v after the server is", took)
		}
		l.stop(t)
		if slowest := time.Duration(l.slowest.Load()); slowest > d.Timeout+5*time.Second {
			t.Errorf("a login took %v, want at most %v", slowest, d.Timeout)
		}
		checkNoLeaks(t, d, before)
	})
	t.Run("silent, with another in the list", func(t *testing.T) {
		dead := newTestBackend(t, "url=ldap://"+silentServer(t)+"|"+s.plain, "timeout=10")
		checkResult(t, "the first login", loginWithTimeout(t, dead, 10*time.Second), auth.Accept, "alice")
		poll(t, "a login for which the first is left out", func() bool {
			start := time.Now()
			checkResult(t, "a login", loginWithTimeout(t, dead, 10*time.Second), auth.Accept, "alice")
			return time.Since(start) < 900*time.Millisecond
		})
	})
	t.Run("first closed, then back", func(t *testing.T) {
		var abort atomic.Bool
		d := newTestBackend(t, "url=ldap://"+relayTo(t, s, func(net.Conn) int {
			if abort.Load() {
				return relayClose
			}
			return relayForward
		})+"|"+s.plain)
		waitForRecovery(t, d, 20*time.Second)
		abort.Store(true)
		waitForRecovery(t, d, 20*time.Second)
		poll(t, "the first left out", func() bool {
			login(t, d, "alice", "wonderland")
			d.pool.servers[0].mu.Lock()
			defer d.pool.servers[0].mu.Unlock()
			return d.pool.servers[0].health.Failure() != nil
		})
		abort.Store(false)
		poll(t, "the first asked again", func() bool {
			checkResult(t, "alice", login(t, d, "alice", "wonderland"), auth.Accept, "alice")
			d.pool.servers[0].mu.Lock()
			defer d.pool.servers[0].mu.Unlock()
			return d.pool.servers[0].health.Failure() == nil
		})
	})
	t.Run("cut in the pool", func(t *testing.T) { testIdleConnectionClosed(t, s) })
	t.Run("mute in the pool", func(t *testing.T) { testIdleConnectionUnresponsive(t, s) })
	t.Run("many at once", func(t *testing.T) { testLoginBurst(t, s) })
}

// loginWithTimeout is a login as the stack asks for it: with so much time.
func loginWithTimeout(t testing.TB, d *ldapBackend, limit time.Duration) auth.Result {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), limit)
	defer cancel()
	return d.Authenticate(ctx, auth.Credentials{User: "alice", Password: "wonderland"})
}

// silentServer takes connections and says nothing.
func silentServer(t testing.TB) string { return listen(t, func(c net.Conn) { io.Copy(io.Discard, c) }) }

// What becomes of the next bytes of a client.
const (
	relayForward = iota
	relayDrop
	relayClose // with them the connection
)

// relayTo passes on to the server, as fate says of each connection and its next bytes.
func relayTo(t testing.TB, s *slapd, action func(c net.Conn) int) string {
	return listen(t, func(c net.Conn) {
		defer c.Close()
		up, err := net.Dial("tcp", strings.TrimPrefix(s.plain, "ldap://"))
		if err != nil {
			return
		}
		var wg sync.WaitGroup
		defer wg.Wait()
		defer up.Close()
		wg.Go(func() { io.Copy(c, up) })
		for b := make([]byte, 4096); ; {
			n, err := c.Read(b)
			if err != nil {
				return
			}
			switch action(c) {
			case relayClose:
				return
			case relayForward:
				up.Write(b[:n])
			}
		}
	})
}

// A connection that ends while it waits, or when it is used again, costs a new one and no login.
func testIdleConnectionClosed(t *testing.T, s *slapd) {
	var mu sync.Mutex
	seen, doomed := map[net.Conn]bool{}, map[net.Conn]bool{}
	d := newTestBackend(t, "url=ldap://"+relayTo(t, s, func(c net.Conn) int {
		mu.Lock()
		defer mu.Unlock()
		if seen[c] = true; doomed[c] {
			return relayClose
		}
		return relayForward
	}))
	for i := range 10 {
		checkResult(t, "alice", login(t, d, "alice", "wonderland"), auth.Accept, "alice")
		mu.Lock()
		for c := range seen {
			if doomed[c] = true; i%2 == 0 {
				c.Close()
			}
		}
		mu.Unlock()
	}
	if len(seen) != 20 {
		t.Errorf("%d connections for 10 logins, each with its pair cut, want 20", len(seen))
	}
}

// A connection that has gone dead while it waited takes no longer than there is time.
func testIdleConnectionUnresponsive(t *testing.T, s *slapd) {
	var mute atomic.Bool
	d := newTestBackend(t, "url=ldap://"+relayTo(t, s, func(net.Conn) int {
		if mute.Load() {
			return relayDrop
		}
		return relayForward
	}))
	waitForRecovery(t, d, 20*time.Second)
	mute.Store(true)
	start := time.Now()
	checkResult(t, "alice", loginWithTimeout(t, d, 300*time.Millisecond), auth.Unavailable, "")
	if took := time.Since(start); took > 5*time.Second {
		t.Errorf("a login with 300 ms took %v", took)
	}
}

// A server that says nothing takes no longer than there is time, whatever it is silent at.
func TestUnresponsiveServerTimesOut(t *testing.T) {
	for _, args := range []string{"url=ldap://", "starttls=on;url=ldap://", "url=ldaps://"} {
		t.Run(args, func(t *testing.T) {
			address := silentServer(t)
			before := currentUsage(t)
			d := newTestBackend(t, args+address)
			start := time.Now()
			checkResult(t, "alice", loginWithTimeout(t, d, 300*time.Millisecond), auth.Unavailable, "")
			if took := time.Since(start); took > 5*time.Second {
				t.Errorf("a login with 300 ms took %v", took)
			}
			d.Close()
			poll(t, "nothing left of it", func() bool {
				after := currentUsage(t)
				return after.goroutines <= before.goroutines+2 && after.descriptors <= before.descriptors+2 // the other side
			})
		})
	}
}

// Of many logins one at a time finds out whether a server is back; the others do not wait for it.
func TestDownServerIsProbedByOneLoginAtATime(t *testing.T) {
	var conns atomic.Int32
	d := newTestBackend(t, "timeout=500ms", "url=ldap://"+listen(t, func(c net.Conn) {
		conns.Add(1)
		io.Copy(io.Discard, c)
	}))
	checkResult(t, "the first login", loginWithTimeout(t, d, d.Timeout), auth.Unavailable, "")
	s := d.pool.servers[0]
	poll(t, "time for another try", func() bool { return time.Now().After(s.retryAt) })
	var wg sync.WaitGroup
	for range 4 * defaultPool {
		wg.Go(func() { checkResult(t, "a login", loginWithTimeout(t, d, d.Timeout), auth.Unavailable, "") })
	}
	wg.Wait()
	if n := conns.Load(); n > 4 {
		t.Errorf("%d connections to a server that says nothing, want one for the login that failed and one for each next try", n)
	}
}

// Who goes away, or has waited for a turn until there was no time left, says nothing of the server.
func TestCanceledLoginDoesNotMarkServerDown(t *testing.T) {
	d := newTestBackend(t, "url=ldap://"+silentServer(t))
	checkResult(t, "a login without time", loginWithTimeout(t, d, 50*time.Millisecond), auth.Unavailable, "")
	blame := func() {
		t.Helper()
		if err := d.pool.servers[0].health.Failure(); err != nil {
			t.Errorf("the server is left out because of %v", err)
		}
	}
	blame()
	d = newTestBackend(t, "timeout=10ms", "url=ldap://"+silentServer(t))
	ctx, cancel := context.WithCancel(t.Context())
	time.AfterFunc(50*time.Millisecond, cancel)
	checkResult(t, "a client that goes away", d.Authenticate(ctx, auth.Credentials{User: "a", Password: "b"}), auth.Unavailable, "")
	blame()
}

// Ten thousand logins at once wait for their turns, and take a few descriptors.
func testLoginBurst(t *testing.T, s *slapd) {
	before := currentUsage(t)
	d := newTestBackend(t, "url="+s.plain, "timeout=60")
	var wg sync.WaitGroup
	var done, peak atomic.Int64
	start := time.Now()
	for i := range loadUsers {
		wg.Go(func() {
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			name := fmt.Sprintf("load-%d", i)
			if got := d.Authenticate(ctx, auth.Credentials{User: name, Password: name}); got.Outcome != auth.Accept || got.User != name {
				t.Errorf("%s: outcome %d, user %q, because of %q", name, got.Outcome, got.User, got.Reason)
			}
			if done.Add(1)%50 == 0 {
				peak.Store(max(peak.Load(), int64(descriptors(t))))
			}
		})
	}
	wg.Wait()
	t.Logf("%d logins at once took %v, with at most %d descriptors", loadUsers, time.Since(start).Round(time.Millisecond), peak.Load())
	if n := peak.Load(); n >= 200 || n == 0 {
		t.Errorf("%d descriptors, want less than 200", n)
	}
	checkNoLeaks(t, d, before)
}
