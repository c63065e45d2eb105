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
	"testing"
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
