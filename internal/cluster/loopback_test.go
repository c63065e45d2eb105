package cluster

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"io"
	"log/slog"
	"net"
	"os"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// These tests use real loopback sockets, so they poll with a deadline for asynchronous events.

// realNode runs a node on a free loopback port.
func realNode(t testing.TB, id *Identity, keys *Keys, join ...string) *Cluster {
	t.Helper()
	cfg := Config{Name: "test", Node: "real", Bind: "127.0.0.1:0", Join: join}
	c, err := Open(cfg, id, keys, Meta{}, nil, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}

	c.Handle(1, func(_ context.Context, _ string, payload []byte) ([]byte, error) { return payload, nil })
	c.HandlePlain(func(payload []byte) []byte {
		if string(payload) == "silence" {
			return nil
		}
		return append([]byte("got "), payload...)
	})

	ctx, cancel := context.WithCancel(context.Background())
	ended, ready := make(chan error, 1), make(chan struct{})
	go func() { ended <- c.Run(ctx, func() { close(ready) }) }()

	select {
	case <-ready:
	case err := <-ended:
		t.Fatalf("Run = %v", err)
	}
	t.Cleanup(func() {
		cancel()
		if err := <-ended; err != nil {
			t.Errorf("Run = %v", err)
		}
	})
	return c
}

// poll waits in real time for a condition.
func poll(t testing.TB, what string, holds func() bool) {
	t.Helper()
	for until := time.Now().Add(10 * time.Second); !holds(); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(until) {
			t.Fatalf("timed out after 10s waiting until %s", what)
		}
	}
}

func countAlive(c *Cluster) (n int) {
	for _, m := range c.Members() {
		if m.Alive {
			n++
		}
	}
	return n
}

func connect(t *testing.T, c *Cluster) net.Conn {
	t.Helper()
	conn, err := net.Dial("tcp", c.Self().Addr)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	_ = conn.SetDeadline(time.Now().Add(20 * time.Second))
	return conn
}

func TestIdleConnectionsDoNotBlockPeers(t *testing.T) {
	a := realNode(t, NewIdentity("", 1), testKeys())
	for range 40 {
		connect(t, a)
	}
	poll(t, "the idle connections are pending", func() bool { return a.Stats().Pending == 40 })
	start := time.Now()
	b := realNode(t, NewIdentity("", 1), testKeys(), a.Self().Addr)
	poll(t, "both are members", func() bool { return countAlive(a) == 2 && countAlive(b) == 2 })
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
	defer cancel()

	if got, err := b.Call(ctx, a.Self().ID, 1, []byte("hi")); err != nil || string(got) != "hi" {
		t.Errorf("Call = %q, %v", got, err)
	}
	if d := time.Since(start); d > handshakeTimeout {
		t.Errorf("joining took %s, so idle connections blocked it", d)
	}
}

func TestOldestPendingHandshakeIsEvicted(t *testing.T) {
	a := realNode(t, NewIdentity("", 1), testKeys())
	first := connect(t, a)
	poll(t, "the first connection is pending", func() bool { return a.Stats().Pending == 1 })
	for range MaxPendingHandshakes + 20 {
		connect(t, a)
	}

	poll(t, "the oldest connections are evicted", func() bool { return a.Stats().Evicted == 21 && a.Stats().Pending == MaxPendingHandshakes })
	if _, err := first.Read(make([]byte, 1)); err == nil || errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("Read on the connection that waited longest: %v, want it closed", err)
	}

	p, err := DialPeer(t.Context(), a.Self().Addr, testKeys(), newUUID())
	if err != nil {
		t.Fatalf("DialPeer with %d idle connections: %v", MaxPendingHandshakes, err)
	}
	p.Close()
}

func TestWrongSecretIsRejectedOnRealSockets(t *testing.T) {
	a := realNode(t, NewIdentity("", 1), testKeys())
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
	defer cancel()
	if _, err := DialPeer(ctx, a.Self().Addr, otherKeys(), newUUID()); !errors.Is(err, ErrSecretMismatch) {
		t.Errorf("DialPeer with another secret: %v, want ErrSecret", err)
	}
	poll(t, "the failed handshake is counted", func() bool { return a.Stats().HandshakesFailed == 1 })

	conn, err := net.Dial("udp", a.Self().Addr)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()

	other := newPacketSealer(otherKeys(), Protocol)
	for _, b := range [][]byte{other.seal(nil, []byte("hello")), []byte("junk"), bytes.Repeat([]byte{1}, 1200), {0}} {
		if _, err := conn.Write(b); err != nil {
			t.Fatal(err)
		}
	}
	poll(t, "packets are counted", func() bool { return a.Stats().PacketsRefused == 4 })
}

// A client that skips certificate verification is still rejected by the server.
func TestServerVerifiesClientCertificate(t *testing.T) {
	a := realNode(t, NewIdentity("", 1), testKeys())
	d := peerDialer{net: systemNetwork{}, cluster: func() string { return "" }}
	var err error
	if d.tls, err = otherKeys().tlsConfig(newUUID()); err != nil {
		t.Fatal(err)
	}
	d.tls.VerifyConnection = nil
	if _, err = d.dial(t.Context(), a.Self().Addr, kindFrames, ""); !errors.Is(err, ErrSecretMismatch) {
		t.Errorf("dial = %v, want ErrSecret", err)
	}
}

func TestPortSurvivesMalformedInput(t *testing.T) {
	a := realNode(t, NewIdentity("", 1), testKeys())
	junk := make([]byte, 100_000)
	_, _ = rand.Read(junk)
	for name, b := range map[string][]byte{
		"http":                []byte("GET / HTTP/1.1\r\nHost: x\r\n\r\n"),
		"junk after TLS":      append([]byte{firstByteTLS}, junk...),
		"an endless record":   append([]byte{firstByteTLS, 3, 1, 0xff, 0xff}, junk...),
		"zeros":               make([]byte, 1000),
		"a long plain frame":  append([]byte{firstBytePlain, 0xff, 0xff}, junk...),
		"half a plain frame":  {firstBytePlain, 0, 10, 1, 2},
		"a plain frame twice": {firstBytePlain, 0, 1, 'a', firstBytePlain, 0, 1, 'b'},
	} {
		t.Run(name, func(t *testing.T) {
			conn := connect(t, a)
			_, _ = conn.Write(b)
			_ = conn.(*net.TCPConn).CloseWrite()
			got, err := io.ReadAll(conn)
			if errors.Is(err, os.ErrDeadlineExceeded) {
				t.Fatalf("the connection stays open")
			}
			if len(got) > 20 {
				t.Errorf("server replied %q", got)
			}
		})
	}

	poll(t, "no handshake is pending", func() bool { return a.Stats().Pending == 0 })
	p, err := DialPeer(t.Context(), a.Self().Addr, testKeys(), newUUID())
	if err != nil {
		t.Fatal(err)
	}
	defer p.Close()

	if got, err := p.Call(t.Context(), 1, []byte("still here")); err != nil || string(got) != "still here" {
		t.Errorf("Call = %q, %v", got, err)
	}
}

// An authenticated peer that sends garbage loses its connection and causes no other harm.
func TestPortSurvivesMalformedInputFromMember(t *testing.T) {
	a := realNode(t, NewIdentity("", 1), testKeys())
	tls, err := testKeys().tlsConfig(newUUID())
	if err != nil {
		t.Fatal(err)
	}

	d := peerDialer{net: systemNetwork{}, tls: tls, protocol: Protocol, cluster: func() string { return "" }}
	junk := make([]byte, 100_000)
	_, _ = rand.Read(junk)
	for _, kind := range []byte{kindFrames, kindMemberlist} {
		conn, err := d.dial(t.Context(), a.Self().Addr, kind, "")
		if err != nil {
			t.Fatal(err)
		}

		_ = conn.SetDeadline(time.Now().Add(20 * time.Second))
		_, _ = conn.Write(append(bytes.Repeat([]byte{0xff}, frameHeaderLen), junk...))
		_ = conn.CloseWrite()
		if _, err := io.Copy(io.Discard, conn); errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("kind %q: the connection stays open", kind)
		}
		conn.Close()
	}

	if _, err := d.dial(t.Context(), a.Self().Addr, 'z', ""); !errors.Is(err, errUnknownConnKind) {
		t.Errorf("dial of an unknown kind: %v, want errUnknownConnKind", err)
	}
	if n := countAlive(a); n != 1 {
		t.Errorf("%d members alive, want 1", n)
	}
}

func TestPlainRequests(t *testing.T) {
	a := realNode(t, NewIdentity("", 1), testKeys())
	if got, err := sendPlain(t.Context(), a.Self().Addr, []byte("ticket")); err != nil || string(got) != "got ticket" {
		t.Errorf("sendPlain = %q, %v", got, err)
	}
	if got, err := sendPlain(t.Context(), a.Self().Addr, []byte("silence")); err == nil {
		t.Errorf("sendPlain without a reply = %q, want an error", got)
	}
	if _, err := sendPlain(t.Context(), a.Self().Addr, make([]byte, MaxPlainPayload+1)); err == nil {
		t.Error("sendPlain with an oversized payload: want an error")
	}
	if s := a.Stats(); s.Plain != 1 || s.PlainRefused != 2 {
		t.Errorf("Stats = %+v, want 1 served, 2 refused", s)
	}
}

func TestOpenFailsWhenPortIsInUse(t *testing.T) {
	a := realNode(t, NewIdentity("", 1), testKeys())
	cfg := Config{Node: "second", Bind: a.Self().Addr}
	if c, err := Open(cfg, NewIdentity("", 1), testKeys(), Meta{}, nil, nil); err == nil {
		c.Close()
		t.Error("Open on a port that is taken: want an error")
	}

	free := Config{Node: "third", Bind: "127.0.0.1:0"}
	c, err := Open(free, NewIdentity("", 1), testKeys(), Meta{}, nil, nil)
	if err != nil {
		t.Fatal(err)
	}
	if err := c.Close(); err != nil {
		t.Error(err)
	}

	l, err := net.Listen("tcp", c.Self().Addr)
	if err != nil {
		t.Fatalf("the port after Close: %v", err)
	}
	l.Close()
}

// Both ends set TCP_USER_TIMEOUT, even if the listener was inherited in an upgrade.
func TestConnectionsSetTCPUserTimeout(t *testing.T) {
	l, err := systemNetwork{}.Listen("127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}

	file, err := l.(*net.TCPListener).File()
	if err != nil {
		t.Fatal(err)
	}

	l.Close()
	l, err = InheritedNetwork(file, nil).Listen(l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()

	dialled, err := systemNetwork{}.Dial(t.Context(), l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer dialled.Close()

	accepted, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer accepted.Close()

	for end, c := range map[string]net.Conn{"dialled": dialled, "accepted": accepted} {
		raw, err := c.(*net.TCPConn).SyscallConn()
		if err != nil {
			t.Fatal(err)
		}

		_ = raw.Control(func(fd uintptr) {
			if ms, err := unix.GetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT); ms != 10_000 {
				t.Errorf("%s: TCP_USER_TIMEOUT = %d ms, %v; want 10,000", end, ms, err)
			}
		})
	}
}

// sendPlain sends one plain request on a new connection and returns the reply, as a guardian does.
func sendPlain(ctx context.Context, addr string, payload []byte) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, handshakeTimeout)
	defer cancel()
	conn, err := systemNetwork{}.Dial(ctx, addr)
	if err != nil {
		return nil, err
	}
	defer conn.Close()

	stop := context.AfterFunc(ctx, func() { _ = conn.SetDeadline(time.Unix(1, 0)) })
	defer stop()
	if _, err := conn.Write(appendPlain([]byte{firstBytePlain}, payload)); err != nil {
		return nil, err
	}

	reply, err := readPlain(conn)
	if err != nil && ctx.Err() != nil {
		err = ctx.Err()
	}
	return reply, err
}
