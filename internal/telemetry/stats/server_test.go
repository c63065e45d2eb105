package stats

import (
	"context"
	"io"
	"log/slog"
	"net"
	"net/http"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// serve runs a server for the duration of the test and returns its address.
func serve(t *testing.T, run func(ctx context.Context, l net.Listener) error) string {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}

	ctx, stop := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- run(ctx, l) }()
	t.Cleanup(func() {
		stop()
		select {
		case err := <-done:
			if err != nil {
				t.Errorf("the server returned %v", err)
			}
		case <-time.After(4 * time.Second): // shorter than connTimeout
			t.Error("the server did not stop while clients were connected")
		}
	})
	return l.Addr().String()
}

func dial(t *testing.T, addr string) net.Conn {
	t.Helper()
	conn, err := net.Dial("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	conn.SetDeadline(time.Now().Add(10 * time.Second))
	return conn
}

func TestServe(t *testing.T) {
	addr := serve(t, func(ctx context.Context, l net.Listener) error {
		return Config{}.Serve(ctx, l, testLimits(), fullSnapshot)
	})
	text, err := io.ReadAll(dial(t, addr)) // the client sends nothing
	if err != nil || string(text) != string(cohortStats(t, Config{})) {
		t.Errorf("%v, %s", err, text)
	}
}

func TestServeHTTP(t *testing.T) {
	addr := serve(t, func(ctx context.Context, l net.Listener) error {
		return Config{HTTP: true}.Serve(ctx, l, testLimits(), fullSnapshot)
	})
	resp, err := http.Get("http://" + addr + "/whatever")
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	if err != nil || resp.Proto != "HTTP/1.0" || resp.Header.Get("Content-Type") != "application/json" || string(text) != string(cohortStats(t, Config{})) {
		t.Errorf("%v, %+v, %s", err, resp, text)
	}
}

// pipeListener is an in-memory listener. Its connections are unbuffered, so a write blocks until the peer reads.
type pipeListener struct {
	conns  chan net.Conn
	closed chan struct{}
	once   sync.Once
}

func (l *pipeListener) Accept() (net.Conn, error) {
	select {
	case c := <-l.conns:
		return c, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

func (l *pipeListener) Close() error {
	l.once.Do(func() { close(l.closed) })
	return nil
}

func (l *pipeListener) Addr() net.Addr { return &net.UnixAddr{Name: "pipes", Net: "unix"} }

func (l *pipeListener) dial() net.Conn {
	mine, theirs := net.Pipe()
	l.conns <- theirs
	return mine
}

// Clients that never write or read do not block other clients or shutdown, and are disconnected after a timeout.
func TestIdleClientsDoNotBlockServer(t *testing.T) {
	for name, run := range map[string]func(ctx context.Context, l net.Listener) error{
		"stats": func(ctx context.Context, l net.Listener) error {
			return Config{}.Serve(ctx, l, testLimits(), fullSnapshot)
		},
		"stats-http": func(ctx context.Context, l net.Listener) error {
			return Config{HTTP: true}.Serve(ctx, l, testLimits(), fullSnapshot)
		},
		"http-metrics": func(ctx context.Context, l net.Listener) error {
			return ServeMonitoring(ctx, l, testLimits(), MonitoringHandler(fullSnapshot, func() string { return "" }), slog.New(slog.DiscardHandler))
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				l := &pipeListener{conns: make(chan net.Conn), closed: make(chan struct{})}
				ctx, stop := context.WithCancel(t.Context())
				done := make(chan error)
				go func() { done <- run(ctx, l) }()
				start := time.Now()
				first := l.dial()
				for range MaxConns + 5 {
					l.dial()
				}

				last := l.dial()
				if name != "stats" {
					io.WriteString(last, "GET /livez HTTP/1.0\r\n\r\n")
				}
				if n, err := io.ReadFull(last, make([]byte, 15)); err != nil || time.Since(start) > 0 {
					t.Errorf("the newest client read %d bytes after %v: %v", n, time.Since(start), err)
				}
				if _, err := io.Copy(io.Discard, first); err != nil || time.Since(start) > 0 {
					t.Errorf("the oldest client stayed connected for %v: %v", time.Since(start), err)
				}

				silent := l.dial()
				synctest.Sleep(connTimeout + time.Millisecond)
				silent.SetReadDeadline(time.Now())
				if _, err := io.Copy(io.Discard, silent); err != nil {
					t.Errorf("an idle client is still connected after %v: %v", time.Since(start), err)
				}

				l.dial()
				before := time.Now()
				stop()
				if err := <-done; err != nil || time.Since(before) > 0 {
					t.Errorf("the server returned after %v with %v", time.Since(before), err)
				}
			})
		})
	}
}

func testLimits() Limits {
	return NewLimits(MaxConns, nil, slog.New(slog.DiscardHandler))
}
