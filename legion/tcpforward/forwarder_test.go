package tcpforward

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cohortd/cohort/internal/testenv/memnet"
)

// fakeLegion is a Legion whose lord the test sets. The zero Lord means that there is none.
type fakeLegion struct {
	mu      sync.Mutex
	lord    Lord
	changed chan struct{}
}

func newFakeLegion(lord Lord) *fakeLegion {
	return &fakeLegion{lord: lord, changed: make(chan struct{})}
}

func (l *fakeLegion) Lord() (Lord, bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.lord, l.lord != Lord{}
}

func (l *fakeLegion) Changed() <-chan struct{} {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.changed
}

func (l *fakeLegion) set(lord Lord) {
	l.mu.Lock()
	defer l.mu.Unlock()
	close(l.changed)
	l.lord, l.changed = lord, make(chan struct{})
}

// fixture is a forwarder from 10.0.0.9:80 to port 8080 on an in-memory network, with the hosts a and b as lords.
type fixture struct {
	*Forwarder
	t      *testing.T
	net    *memnet.Net
	hosts  map[string]*memnet.Host
	legion *fakeLegion
	stop   func()
}

var lordA, lordB = Lord{"10.0.0.1", 1}, Lord{"10.0.0.2", 2}

func runFixture(t *testing.T, lord Lord, test func(t *testing.T, f *fixture)) {
	synctest.Test(t, func(t *testing.T) {
		f := &fixture{t: t, net: memnet.New(t), legion: newFakeLegion(lord), hosts: map[string]*memnet.Host{}}
		for name, ip := range map[string]string{"a": lordA.Host, "b": lordB.Host, "node": "10.0.0.9", "client": "10.0.0.10"} {
			f.hosts[name] = f.net.Host(name, ip)
		}
		f.Forwarder = New(Config{Port: 8080, MaxDescriptors: 2 * connDescriptors}, f.legion, slog.New(slog.DiscardHandler))
		f.dial = func(ctx context.Context, _, addr string) (net.Conn, error) { return f.hosts["node"].Dial(ctx, addr) }
		l := must(f.hosts["node"].Listen(":80"))
		f.stop = serve(t, f.Forwarder, l, l.Addr(), &net.TCPAddr{IP: net.IPv4(10, 0, 0, 9), Port: 8080})
		test(t, f)
	})
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// serve runs f until the test ends or stop is called.
func serve(t *testing.T, f *Forwarder, l net.Listener, bound ...net.Addr) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var serving sync.WaitGroup
	serving.Go(func() {
		if err := f.Serve(ctx, l, bound); err != nil {
			t.Errorf("Serve = %v", err)
		}
	})

	stop = func() {
		cancel()
		serving.Wait()
	}
	t.Cleanup(stop)
	return stop
}

// startDaemon starts a server on the named host that responds to each byte with that name.
func (f *fixture) startDaemon(host string) {
	l := must(f.hosts[host].Listen(":8080"))
	f.t.Cleanup(func() { l.Close() })
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}

			go func() {
				defer c.Close()
				for _, err := c.Read([]byte{0}); err == nil; _, err = c.Read([]byte{0}) {
					io.WriteString(c, host)
				}
			}()
		}
	}()
}

func (f *fixture) connect() net.Conn {
	return must(f.hosts["client"].Dial(f.t.Context(), "10.0.0.9:80"))
}

// expect sends a request and checks which daemon responds, and after how many whole seconds. If want is empty, the
// connection must be closed instead.
func (f *fixture) expect(c net.Conn, want string, seconds time.Duration) {
	f.t.Helper()
	start, response := time.Now(), []byte{0}
	c.SetDeadline(start.Add(time.Minute))
	io.WriteString(c, "?")
	n, err := c.Read(response)
	if got, took := string(response[:n]), time.Since(start); got != want || took/time.Second != seconds {
		f.t.Errorf("response %q (%v) after %v, want %q after %d s", got, err, took, want, int(seconds))
	}
}

func TestConnectionWaitsForLordAndItsDaemon(t *testing.T) {
	runFixture(t, Lord{}, func(_ *testing.T, f *fixture) {
		time.AfterFunc(5*time.Second, func() { f.legion.set(lordB) })
		time.AfterFunc(9*time.Second, func() { f.startDaemon("b") })
		c := f.connect()
		f.expect(c, "b", 9)
		time.Sleep(time.Hour) // the timeout does not apply to an established connection
		f.expect(c, "b", 0)
	})
}

func TestConnectionFailsAfterTenSeconds(t *testing.T) {
	for name, lord := range map[string]Lord{"no lord": {}, "no daemon": lordA, "unreachable lord": lordB} {
		t.Run(name, func(t *testing.T) {
			runFixture(t, lord, func(t *testing.T, f *fixture) {
				f.net.Isolate("b")
				f.expect(f.connect(), "", 10)
				if got := f.Stats(); got != (Stats{Failed: 1}) {
					t.Errorf("Stats = %+v, want one failure", got)
				}
			})
		})
	}
}

func TestDialToUnreachableLordMovesToNextLord(t *testing.T) {
	runFixture(t, lordA, func(_ *testing.T, f *fixture) {
		f.net.Isolate("a")
		f.startDaemon("b")
		time.AfterFunc(5*time.Second, func() { f.legion.set(lordB) })
		f.expect(f.connect(), "b", 5)
	})
}

func TestConnectionClosesWhenEpochEnds(t *testing.T) {
	for name, next := range map[string]Lord{"vacancy": {}, "other lord": lordB, "same lord": {lordA.Host, 2}} {
		t.Run(name, func(t *testing.T) {
			runFixture(t, lordA, func(_ *testing.T, f *fixture) {
				f.startDaemon("a")
				c := f.connect()
				f.expect(c, "a", 0)
				f.legion.set(lordA) // an unrelated change
				synctest.Wait()

				f.expect(c, "a", 0)
				f.legion.set(next)
				synctest.Wait()
				f.expect(c, "", 0)
			})
		})
	}
}

func TestConnectionsOverLimitAreRefused(t *testing.T) {
	runFixture(t, lordA, func(t *testing.T, f *fixture) {
		f.startDaemon("a")
		first := f.connect()
		f.expect(first, "a", 0)
		f.expect(f.connect(), "a", 0)
		f.expect(f.connect(), "", 0)

		first.Close()
		time.Sleep(time.Second)
		f.expect(f.connect(), "a", 0)
		if got := f.Stats(); got != (Stats{Forwarded: 3, Refused: 1}) {
			t.Errorf("Stats = %+v, want 3 forwarded and 1 refused", got)
		}
	})
}

func TestSilentConnectionIsClosedToMakeRoom(t *testing.T) {
	runFixture(t, lordA, func(_ *testing.T, f *fixture) {
		f.startDaemon("a")
		used := f.connect()
		f.expect(used, "a", 0)
		silent := f.connect()
		time.Sleep(time.Second)
		f.expect(f.connect(), "a", 0)
		f.expect(silent, "", 0)
		f.expect(used, "a", 0)
	})
}

func TestLoopIsRefusedWithoutDialing(t *testing.T) {
	runFixture(t, Lord{"10.0.0.9", 1}, func(_ *testing.T, f *fixture) {
		f.startDaemon("node") // in place of the second forwarding listener
		f.expect(f.connect(), "", 0)
	})
}

func TestShutdownClosesConnectionsAfterGrace(t *testing.T) {
	runFixture(t, lordA, func(_ *testing.T, f *fixture) {
		f.startDaemon("a")
		c := f.connect()
		f.expect(c, "a", 0)
		go f.stop()
		time.Sleep(stopGrace / 2)
		f.expect(c, "a", 0)
		time.Sleep(stopGrace)
		f.expect(c, "", 0)
	})
}

// loopbackPair returns both ends of a forwarded connection over real sockets, because memnet has no half-close.
func loopbackPair(t *testing.T, legion Legion) (client, daemon *net.TCPConn) {
	upstream, l := must(net.Listen("tcp", "127.0.0.1:0")), must(net.Listen("tcp", "127.0.0.1:0"))
	defer upstream.Close()
	serve(t, New(Config{Port: upstream.Addr().(*net.TCPAddr).AddrPort().Port()}, legion, slog.New(slog.DiscardHandler)), l, l.Addr())
	client, daemon = must(net.Dial("tcp", l.Addr().String())).(*net.TCPConn), must(upstream.Accept()).(*net.TCPConn)
	for _, c := range []net.Conn{client, daemon} {
		c.SetDeadline(time.Now().Add(time.Minute))
		t.Cleanup(func() { c.Close() })
	}
	return client, daemon
}

func TestHalfCloseLeavesOtherDirectionOpen(t *testing.T) {
	for _, daemonFirst := range []bool{false, true} {
		from, to := loopbackPair(t, newFakeLegion(Lord{"127.0.0.1", 1}))
		if daemonFirst {
			from, to = to, from
		}

		for _, text := range []string{"first", "second"} {
			io.WriteString(from, text)
			from.CloseWrite()
			if got, err := io.ReadAll(to); string(got) != text || err != nil {
				t.Errorf("daemon first: %t: read %q, %v; want %q and EOF", daemonFirst, got, err, text)
			}
			from, to = to, from
		}
	}
}

func TestTruncatedStreamEndsWithReset(t *testing.T) {
	for _, cause := range []string{"end of epoch", "reset by daemon"} {
		legion := newFakeLegion(Lord{"127.0.0.1", 1})
		client, daemon := loopbackPair(t, legion)
		io.WriteString(daemon, "x")
		must(client.Read([]byte{0})) // the relay has started

		if cause == "end of epoch" {
			legion.set(Lord{})
		} else {
			reset(daemon)
		}
		if _, err := io.ReadAll(client); !errors.Is(err, syscall.ECONNRESET) {
			t.Errorf("%s: read error %v, want a reset", cause, err)
		}
	}
}
