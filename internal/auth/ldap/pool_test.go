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

// listen starts a TCP server that calls each for every connection, and returns its address. All connections are closed
// when the test ends.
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

// poll waits up to a minute for ok to return true, and returns the elapsed time.
func poll(t testing.TB, what string, ok func() bool) (took time.Duration) {
	t.Helper()
	start := time.Now()
	for last := start; !ok(); {
		time.Sleep(5 * time.Millisecond)
		now := time.Now()
		took += min(now.Sub(last), 50*time.Millisecond) // exclude pauses of the test machine
		last = now
		if now.Sub(start) > time.Minute {
			t.Fatalf("timed out after a minute waiting for %s", what)
		}
	}
	return took
}

// waitForRecovery waits until alice can log in, and fails the test if that takes longer than within.
func waitForRecovery(t testing.TB, d *ldapBackend, within time.Duration) {
	t.Helper()
	start := time.Now()
	poll(t, "a login", func() bool { return login(t, d, "alice", "wonderland").Outcome == auth.Accept })
	if took := time.Since(start); took > within {
		t.Errorf("logins recovered after %v, want at most %v", took, within)
	}
}

// resourceUsage counts goroutines and file descriptors, for leak checks.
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

// checkNoLeaks closes the backend and waits until its goroutines and file descriptors are released.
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
	t.Errorf("%+v after Close, want %+v as before:\n%s", after, before, stacks[:runtime.Stack(stacks, true)])
}

// loginLoad logs in as alice continuously from several goroutines until stop is called.
type loginLoad struct {
	wg       sync.WaitGroup
	stopped  atomic.Bool
	accepted atomic.Int64 // successful logins
	failed   atomic.Int64 // Unavailable results
	refused  atomic.Int64 // any other result, which is a bug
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
					time.Sleep(time.Millisecond) // back off like a real client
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
		t.Errorf("%d valid logins were rejected", n)
	}
	t.Logf("%d logins, %d unavailable, the slowest took %v", l.accepted.Load(), l.failed.Load(), time.Duration(l.slowest.Load()).Round(time.Millisecond))
}

// waitForLogins waits for n more successful logins and returns the elapsed time.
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
		s.start(testenv.RequireProgram(t, "slapd"))

		if took := l.waitForLogins(t, 100); took > 20*time.Second {
			t.Errorf("logins recovered %v after the server did", took)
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
			t.Errorf("logins recovered %v after the server did", took)
		}
		l.stop(t)
		if slowest := time.Duration(l.slowest.Load()); slowest > d.Timeout+5*time.Second {
			t.Errorf("a login took %v, want at most %v", slowest, d.Timeout)
		}
		checkNoLeaks(t, d, before)
	})

	t.Run("failover from unresponsive server", func(t *testing.T) {
		dead := newTestBackend(t, "url=ldap://"+silentServer(t)+"|"+s.plain, "timeout=10")
		checkResult(t, "the first login", loginWithTimeout(t, dead, 10*time.Second), auth.Accept, "alice")
		poll(t, "a login that skips the first server", func() bool {
			start := time.Now()
			checkResult(t, "a login", loginWithTimeout(t, dead, 10*time.Second), auth.Accept, "alice")
			return time.Since(start) < 900*time.Millisecond
		})
	})

	t.Run("first server fails and recovers", func(t *testing.T) {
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

		poll(t, "the first server to be marked down", func() bool {
			login(t, d, "alice", "wonderland")
			d.pool.servers[0].mu.Lock()
			defer d.pool.servers[0].mu.Unlock()
			return d.pool.servers[0].health.Failure() != nil
		})

		abort.Store(false)
		poll(t, "the first server to be marked up", func() bool {
			checkResult(t, "alice", login(t, d, "alice", "wonderland"), auth.Accept, "alice")
			d.pool.servers[0].mu.Lock()
			defer d.pool.servers[0].mu.Unlock()
			return d.pool.servers[0].health.Failure() == nil
		})
	})

	t.Run("idle connection closed", func(t *testing.T) { testIdleConnectionClosed(t, s) })
	t.Run("idle connection unresponsive", func(t *testing.T) { testIdleConnectionUnresponsive(t, s) })
	t.Run("login burst", func(t *testing.T) { testLoginBurst(t, s) })
}

// loginWithTimeout logs in as alice under a deadline, as auth.Stack would.
func loginWithTimeout(t testing.TB, d *ldapBackend, limit time.Duration) auth.Result {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), limit)
	defer cancel()
	return d.Authenticate(ctx, auth.Credentials{User: "alice", Password: "wonderland"})
}

// silentServer starts a server that accepts connections and never responds.
func silentServer(t testing.TB) string { return listen(t, func(c net.Conn) { io.Copy(io.Discard, c) }) }

// Actions that the relay can take on data from a client.
const (
	relayForward = iota
	relayDrop
	relayClose // drop the data and close the connection
)

// relayTo starts a TCP relay to the server. action decides what happens to each chunk of client data.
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

// If a pooled connection is closed while idle or on reuse, the login succeeds on a new connection.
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
		t.Errorf("%d connections for 10 logins, each with its pair closed, want 20", len(seen))
	}
}

// A login on a pooled connection that has become unresponsive still meets its deadline.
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

// A login meets its deadline whether the server hangs in LDAP, StartTLS or the TLS handshake.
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
			poll(t, "resources to be released", func() bool {
				after := currentUsage(t)
				return after.goroutines <= before.goroutines+2 && after.descriptors <= before.descriptors+2 // allow for the server's side
			})
		})
	}
}

// Only one login at a time probes a server that is down; the others fail without waiting.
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
		t.Errorf("%d connections to an unresponsive server, want one for the login that failed and one for each next try", n)
	}
}

// A canceled login, or one that had almost no time left, does not mark the server down.
func TestCanceledLoginDoesNotMarkServerDown(t *testing.T) {
	d := newTestBackend(t, "url=ldap://"+silentServer(t))
	checkResult(t, "a login without time", loginWithTimeout(t, d, 50*time.Millisecond), auth.Unavailable, "")
	blame := func() {
		t.Helper()
		if err := d.pool.servers[0].health.Failure(); err != nil {
			t.Errorf("server was marked down: %v", err)
		}
	}

	blame()
	d = newTestBackend(t, "timeout=10ms", "url=ldap://"+silentServer(t))
	ctx, cancel := context.WithCancel(t.Context())
	time.AfterFunc(50*time.Millisecond, cancel)
	checkResult(t, "a canceled login", d.Authenticate(ctx, auth.Credentials{User: "a", Password: "b"}), auth.Unavailable, "")
	blame()
}

// Ten thousand concurrent logins queue for the pool and use only a few file descriptors.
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
				t.Errorf("%s: outcome %d, user %q, reason %q", name, got.Outcome, got.User, got.Reason)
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
