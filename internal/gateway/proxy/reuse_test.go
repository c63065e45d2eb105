package proxy

import (
	"bufio"
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cohortd/cohort/internal/gateway/spool"
	"github.com/cohortd/cohort/router"
)

// The transport can read a late body just before a failed check closes the connection, and parse it just afterwards.
func TestResponseOnConnectionThatFailedItsCheckIsDiscarded(t *testing.T) {
	ours, theirs := net.Pipe()
	defer theirs.Close()
	go func() {
		http.ReadRequest(bufio.NewReader(theirs))
		io.WriteString(theirs, "HTTP/1.1 200 OK\r\nContent-Length: 6\r\n\r\nsecret")
	}()

	conn := &pooledConn{timeoutConn: &timeoutConn{Conn: ours, timeout: time.Minute, closed: make(chan struct{})}, checks: make(chan struct{}, checksPerResponse)}
	conn.headerBytesLeft.Store(-1)
	conn.closeOnce.Do(func() { close(conn.closed) })
	p := New(Config{}, nil, nil)
	p.shared.Load().pooled.DialContext = func(context.Context, string, string) (net.Conn, error) { return conn, nil }
	req, _ := http.NewRequest(http.MethodGet, "http://upstream/", nil)
	if resp, err := new(pooledAttempt).roundTrip(t.Context(), p.shared.Load().pooled, req); !errors.Is(err, errResend) {
		t.Errorf("roundTrip = %v, %v; want errResend", resp, err)
	}
}

// writeRecorder is a connection that passes on the data of each write.
type writeRecorder struct {
	net.Conn
	writes chan string
}

func (w writeRecorder) Write(p []byte) (int, error) {
	w.writes <- string(p)
	return len(p), nil
}

func TestHeadersAndSmallBodyAreOneWrite(t *testing.T) {
	ours, theirs := net.Pipe()
	conn := writeRecorder{ours, make(chan string, 2)}
	p := New(Config{Timeout: time.Minute}, new(spool.Spool), func(string, ...any) {})
	p.unpooled.DialContext = func(context.Context, string, string) (net.Conn, error) { return conn, nil }
	rules := []router.Rule{{Chain: "route", Kind: router.KindRun, Action: "proxy:127.0.0.1:1"}}
	site, err := router.Compile(rules, router.Registry{Actions: p.Actions()}, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}

	var request sync.WaitGroup
	request.Go(func() {
		site.ServeHTTP(httptest.NewRecorder(), httptest.NewRequest(http.MethodPost, "/", strings.NewReader("body")))
	})
	if first := <-conn.writes; !strings.HasSuffix(first, "\r\n\r\nbody") {
		t.Errorf("the first write is %q", first)
	}
	theirs.Close()
	request.Wait()
}

// If the process is not scheduled for a while, the read timeout of the connection can precede the timer of the transport.
func TestReadTimeoutBeforeTransportTimerIsReportedAndNotResent(t *testing.T) {
	for name, text := range map[string]string{"silent": "", "status line": "HTTP/1.1 2", "header name": "HTTP/1.1 200 OK\r\nX-"} {
		for _, method := range []string{http.MethodGet, http.MethodPost} {
			t.Run(name+" "+method, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					var stalled atomic.Int32
					serve := func(c net.Conn) {
						in := bufio.NewReader(c)
						for r, err := http.ReadRequest(in); err == nil; r, err = http.ReadRequest(in) {
							if r.URL.Path == "/stall" {
								stalled.Add(1)
								io.WriteString(c, text)
							} else {
								io.WriteString(c, "HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")
							}
						}
					}

					connect := func() *timeoutConn {
						ours, theirs := net.Pipe()
						go serve(theirs)
						conn := &timeoutConn{Conn: ours, timeout: time.Second, closed: make(chan struct{})}
						conn.headerBytesLeft.Store(-1)
						return conn
					}

					p := New(Config{Timeout: time.Minute}, nil, nil)
					defer p.Close()
					p.shared.Load().pooled.DialContext = func(context.Context, string, string) (net.Conn, error) {
						return newPooledConn(connect()), nil
					}
					p.unpooled.DialContext = func(context.Context, string, string) (net.Conn, error) {
						return &uploadConn{timeoutConn: connect()}, nil
					}

					req, _ := http.NewRequest(method, "http://upstream/", nil)
					if _, err := p.roundTripHTTP1(t.Context(), req, nil); err != nil {
						t.Fatal(err)
					}
					synctest.Wait()

					req, _ = http.NewRequest(method, "http://upstream/stall", nil)
					_, err := p.roundTripHTTP1(t.Context(), req, nil)
					if !spool.IsTimeout(err) || stalled.Load() != 1 {
						t.Errorf("error %q after %d requests, want a timeout after one", err, stalled.Load())
					}
				})
			})
		}
	}
}
