package proxy

import (
	"io"
	"net"
	"path/filepath"
	"testing"
	"time"
)

// poolFixture is a Proxy with one Unix socket upstream, on which a write or a close is visible to the peer at once.
type poolFixture struct {
	*Proxy
	t        *testing.T
	listener net.Listener
}

func newPoolFixture(t *testing.T, cfg Config) poolFixture {
	l, err := net.Listen("unix", filepath.Join(t.TempDir(), "s"))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	cfg.ConnectTimeout = time.Minute
	p := New(cfg, nil, nil)
	t.Cleanup(p.Close)
	return poolFixture{p, t, l}
}

// putNew adds a new connection to the pool under addr, and returns both of its ends.
func (f poolFixture) putNew(addr string) (c *pooledConn, upstream net.Conn) {
	c, err := f.dialPooled(f.t.Context(), f.listener.Addr().String())
	if err != nil {
		f.t.Fatal(err)
	}
	if upstream, err = f.listener.Accept(); err != nil {
		f.t.Fatal(err)
	}
	f.t.Cleanup(func() { c.Close(); upstream.Close() })
	c.addr = addr
	f.idle.put(c)
	return c, upstream
}

// awaitClose waits until the pool has closed the other end of upstream.
func (f poolFixture) awaitClose(upstream net.Conn) {
	f.t.Helper()
	upstream.SetReadDeadline(time.Now().Add(20 * time.Second))
	if _, err := upstream.Read(make([]byte, 1)); err != io.EOF {
		f.t.Fatalf("connection was not closed: %v", err)
	}
}

func TestPoolSkipsConnectionsThatUpstreamWroteToOrClosed(t *testing.T) {
	f := newPoolFixture(t, Config{Timeout: time.Hour})
	quiet, _ := f.putNew("a")
	_, written := f.putNew("a")
	_, closed := f.putNew("a")
	f.putNew("b")
	io.WriteString(written, "HTTP/1.1 408 Request Timeout\r\n\r\n")
	closed.Close()
	if f.idle.get("a") != quiet || f.idle.get("a") != nil {
		t.Error("want only the quiet connection")
	}
}

func TestFullPoolClosesOldestConnection(t *testing.T) {
	f := newPoolFixture(t, Config{Timeout: time.Hour, MaxIdleConns: 2})
	_, oldest := f.putNew("a")
	b, _ := f.putNew("b")
	c, _ := f.putNew("c")
	f.awaitClose(oldest)
	if len(f.idle.byAddr) != 2 || f.idle.get("b") != b || f.idle.get("c") != c {
		t.Error("want the two newest connections")
	}
}

func TestPoolClosesStaleConnectionsWithoutRequests(t *testing.T) {
	f := newPoolFixture(t, Config{Timeout: 20 * time.Millisecond})
	for range 2 { // the sweep starts again after the pool was empty
		_, expired := f.putNew("a")
		f.awaitClose(expired)
	}
	f = newPoolFixture(t, Config{Timeout: time.Hour})
	_, ended := f.putNew("a")
	ended.(*net.UnixConn).CloseWrite()
	f.idle.sweep()
	f.awaitClose(ended)
}

// A worker that is being replaced must not be left with a connection whose request was still running.
func TestClosedPoolKeepsNothingUntilNextRequest(t *testing.T) {
	f := newPoolFixture(t, Config{Timeout: time.Hour})
	_, idle := f.putNew("a")
	f.Close()
	f.awaitClose(idle)
	_, late := f.putNew("a")
	f.awaitClose(late)
	f.idle.get("a")
	if c, _ := f.putNew("a"); f.idle.get("a") != c {
		t.Error("the pool is not usable after Close")
	}
}
