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

// recovers says how long it takes until alice can log in.
func recovers(t testing.TB, d *directory, within time.Duration) {
	t.Helper()
	begin := time.Now()
	poll(t, "a login", func() bool { return login(t, d, "alice", "wonderland").Outcome == auth.Accept })
	if took := time.Since(begin); took > within {
		t.Errorf("logins are good again after %v, want at most %v", took, within)
	}
}

// footprint is what must be as before when all is over.
type footprint struct{ goroutines, descriptors int }

func now(t testing.TB) footprint {
	t.Helper()
	return footprint{runtime.NumGoroutine(), descriptors(t)}
}

func descriptors(t testing.TB) int {
	t.Helper()
	all, err := os.ReadDir("/proc/self/fd")
	if err != nil {
		t.Fatal(err)
	}
	return len(all)
}

// leavesNothing closes the action and waits until all that it started is gone.
func leavesNothing(t testing.TB, d *directory, before footprint) {
	t.Helper()
	d.Close()
	var after footprint
	for deadline := time.Now().Add(10 * time.Second); time.Now().Before(deadline); time.Sleep(5 * time.Millisecond) {
		if after = now(t); after.goroutines <= before.goroutines && after.descriptors <= before.descriptors {
			return
		}
	}
	stacks := make([]byte, 1<<16)
	t.Errorf("%+v when all is over, want %+v as before:\n%s", after, before, stacks[:runtime.Stack(stacks, true)])
}

// load logs alice in all the time, from several sides at once, until stop is called.
type load struct {
	wg      sync.WaitGroup
	over    atomic.Bool
	good    atomic.Int64 // logins so far
	failed  atomic.Int64 // that were Unavailable
	refused atomic.Int64 // that were something else: never right
	slowest atomic.Int64 // nanoseconds
}

func startLoad(t testing.TB, d *directory) *load {
	l := &load{}
	for range 32 {
		l.wg.Go(func() {
			for !l.over.Load() {
				begin := time.Now()
				switch got := loginIn(t, d, d.Timeout); got.Outcome {
				case auth.Accept:
					l.good.Add(1)
				case auth.Unavailable:
					l.failed.Add(1)
					time.Sleep(time.Millisecond) // as a client does
				default:
					l.refused.Add(1)
				}
				for took := int64(time.Since(begin)); ; {
					if slowest := l.slowest.Load(); took <= slowest || l.slowest.CompareAndSwap(slowest, took) {
						break
					}
				}
			}
		})
	}
	return l
}

func (l *load) stop(t testing.TB) {
	t.Helper()
	l.over.Store(true)
	l.wg.Wait()
	if n := l.refused.Load(); n > 0 {
		t.Errorf("%d good logins were refused", n)
	}
	t.Logf("%d logins, %d unavailable, the slowest took %v", l.good.Load(), l.failed.Load(), time.Duration(l.slowest.Load()).Round(time.Millisecond))
}

// more waits for n further logins, and tells how long.
func (l *load) more(t testing.TB, n int64) time.Duration {
	t.Helper()
	before := l.good.Load()
	return poll(t, fmt.Sprintf("%d more logins", n), func() bool { return l.good.Load() >= before+n })
}

func TestFaults(t *testing.T) {
	s := newServer(t)
	t.Run("killed under load", func(t *testing.T) {
		before := now(t)
		d := open(t, "url="+s.plain)
		l := startLoad(t, d)
		l.more(t, 100)
		s.Kill()
		poll(t, "logins that fail", func() bool { return l.failed.Load() > 100 })
		s.start(testenv.Program(t, "slapd"))
		if took := l.more(t, 100); took > 20*time.Second {
			t.Errorf("logins are good again %v after the server is", took)
		}
		l.stop(t)
		leavesNothing(t, d, before)
	})
	t.Run("stopped under load", func(t *testing.T) {
		before := now(t)
		d := open(t, "url="+s.plain, "timeout=1")
		l := startLoad(t, d)
		l.more(t, 100)
		s.Signal(syscall.SIGSTOP)
		poll(t, "logins that fail", func() bool { return l.failed.Load() > 100 })
		s.Signal(syscall.SIGCONT)
		if took := l.more(t, 100); took > 20*time.Second {
			t.Errorf("logins are good again %v after the server is", took)
		}
		l.stop(t)
		if slowest := time.Duration(l.slowest.Load()); slowest > d.Timeout+5*time.Second {
			t.Errorf("a login took %v, want at most %v", slowest, d.Timeout)
		}
		leavesNothing(t, d, before)
	})
	t.Run("silent, with another in the list", func(t *testing.T) {
		dead := open(t, "url=ldap://"+silent(t)+"|"+s.plain, "timeout=10")
		want(t, "the first login", loginIn(t, dead, 10*time.Second), auth.Accept, "alice")
		poll(t, "a login for which the first is left out", func() bool {
			begin := time.Now()
			want(t, "a login", loginIn(t, dead, 10*time.Second), auth.Accept, "alice")
			return time.Since(begin) < 900*time.Millisecond
		})
	})
	t.Run("first closed, then back", func(t *testing.T) {
		var cut atomic.Bool
		d := open(t, "url=ldap://"+relayTo(t, s, func(net.Conn) int {
			if cut.Load() {
				return end
			}
			return pass
		})+"|"+s.plain)
		recovers(t, d, 20*time.Second)
		cut.Store(true)
		recovers(t, d, 20*time.Second)
		poll(t, "the first left out", func() bool {
			login(t, d, "alice", "wonderland")
			d.pool.servers[0].mu.Lock()
			defer d.pool.servers[0].mu.Unlock()
			return d.pool.servers[0].health.Failure() != nil
		})
		cut.Store(false)
		poll(t, "the first asked again", func() bool {
			want(t, "alice", login(t, d, "alice", "wonderland"), auth.Accept, "alice")
			d.pool.servers[0].mu.Lock()
			defer d.pool.servers[0].mu.Unlock()
			return d.pool.servers[0].health.Failure() == nil
		})
	})
	t.Run("cut in the pool", func(t *testing.T) { cutInPool(t, s) })
	t.Run("mute in the pool", func(t *testing.T) { muteInPool(t, s) })
	t.Run("many at once", func(t *testing.T) { manyAtOnce(t, s) })
}

// loginIn is a login as the stack asks for it: with so much time.
func loginIn(t testing.TB, d *directory, limit time.Duration) auth.Result {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), limit)
	defer cancel()
	return d.Authenticate(ctx, auth.Credentials{User: "alice", Password: "wonderland"})
}

// silent takes connections and says nothing.
func silent(t testing.TB) string { return listen(t, func(c net.Conn) { io.Copy(io.Discard, c) }) }

// What becomes of the next bytes of a client.
const (
	pass = iota
	swallow
	end // with them the connection
)

// relayTo passes on to the server, as fate says of each connection and its next bytes.
func relayTo(t testing.TB, s *slapd, fate func(c net.Conn) int) string {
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
			switch fate(c) {
			case end:
				return
			case pass:
				up.Write(b[:n])
			}
		}
	})
}

// A connection that ends while it waits, or when it is used again, costs a new one and no login.
func cutInPool(t *testing.T, s *slapd) {
	var mu sync.Mutex
	seen, doomed := map[net.Conn]bool{}, map[net.Conn]bool{}
	d := open(t, "url=ldap://"+relayTo(t, s, func(c net.Conn) int {
		mu.Lock()
		defer mu.Unlock()
		if seen[c] = true; doomed[c] {
			return end
		}
		return pass
	}))
	for i := range 10 {
		want(t, "alice", login(t, d, "alice", "wonderland"), auth.Accept, "alice")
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
func muteInPool(t *testing.T, s *slapd) {
	var mute atomic.Bool
	d := open(t, "url=ldap://"+relayTo(t, s, func(net.Conn) int {
		if mute.Load() {
			return swallow
		}
		return pass
	}))
	recovers(t, d, 20*time.Second)
	mute.Store(true)
	begin := time.Now()
	want(t, "alice", loginIn(t, d, 300*time.Millisecond), auth.Unavailable, "")
	if took := time.Since(begin); took > 5*time.Second {
		t.Errorf("a login with 300 ms took %v", took)
	}
}

// A server that says nothing takes no longer than there is time, whatever it is silent at.
func TestSilent(t *testing.T) {
	for _, args := range []string{"url=ldap://", "starttls=on;url=ldap://", "url=ldaps://"} {
		t.Run(args, func(t *testing.T) {
			address := silent(t)
			before := now(t)
			d := open(t, args+address)
			begin := time.Now()
			want(t, "alice", loginIn(t, d, 300*time.Millisecond), auth.Unavailable, "")
			if took := time.Since(begin); took > 5*time.Second {
				t.Errorf("a login with 300 ms took %v", took)
			}
			d.Close()
			poll(t, "nothing left of it", func() bool {
				after := now(t)
				return after.goroutines <= before.goroutines+2 && after.descriptors <= before.descriptors+2 // the other side
			})
		})
	}
}

// Of many logins one at a time finds out whether a server is back; the others do not wait for it.
func TestLeftOut(t *testing.T) {
	var asked atomic.Int32
	d := open(t, "timeout=500ms", "url=ldap://"+listen(t, func(c net.Conn) {
		asked.Add(1)
		io.Copy(io.Discard, c)
	}))
	want(t, "the first login", loginIn(t, d, d.Timeout), auth.Unavailable, "")
	s := d.pool.servers[0]
	poll(t, "time for another try", func() bool { return time.Now().After(s.next) })
	var wg sync.WaitGroup
	for range 4 * defaultPool {
		wg.Go(func() { want(t, "a login", loginIn(t, d, d.Timeout), auth.Unavailable, "") })
	}
	wg.Wait()
	if n := asked.Load(); n > 4 {
		t.Errorf("%d connections to a server that says nothing, want one for the login that failed and one for each next try", n)
	}
}

// Who goes away, or has waited for a turn until there was no time left, says nothing of the server.
func TestImpatient(t *testing.T) {
	d := open(t, "url=ldap://"+silent(t))
	want(t, "a login without time", loginIn(t, d, 50*time.Millisecond), auth.Unavailable, "")
	blame := func() {
		t.Helper()
		if err := d.pool.servers[0].health.Failure(); err != nil {
			t.Errorf("the server is left out because of %v", err)
		}
	}
	blame()
	d = open(t, "timeout=10ms", "url=ldap://"+silent(t))
	ctx, cancel := context.WithCancel(t.Context())
	time.AfterFunc(50*time.Millisecond, cancel)
	want(t, "a client that goes away", d.Authenticate(ctx, auth.Credentials{User: "a", Password: "b"}), auth.Unavailable, "")
	blame()
}

// Ten thousand logins at once wait for their turns, and take a few descriptors.
func manyAtOnce(t *testing.T, s *slapd) {
	before := now(t)
	d := open(t, "url="+s.plain, "timeout=60")
	var wg sync.WaitGroup
	var done, most atomic.Int64
	begin := time.Now()
	for i := range many {
		wg.Go(func() {
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			name := fmt.Sprintf("load-%d", i)
			if got := d.Authenticate(ctx, auth.Credentials{User: name, Password: name}); got.Outcome != auth.Accept || got.User != name {
				t.Errorf("%s: outcome %d, user %q, because of %q", name, got.Outcome, got.User, got.Reason)
			}
			if done.Add(1)%50 == 0 {
				most.Store(max(most.Load(), int64(descriptors(t))))
			}
		})
	}
	wg.Wait()
	t.Logf("%d logins at once took %v, with at most %d descriptors", many, time.Since(begin).Round(time.Millisecond), most.Load())
	if n := most.Load(); n >= 200 || n == 0 {
		t.Errorf("%d descriptors, want less than 200", n)
	}
	leavesNothing(t, d, before)
}
