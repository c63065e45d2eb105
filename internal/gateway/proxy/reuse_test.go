package proxy

import (
	"bufio"
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"testing"
	"time"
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
	if resp, err := p.roundTripPooled(t.Context(), req); !errors.Is(err, errResend) {
		t.Errorf("roundTripPooled = %v, %v; want errResend", resp, err)
	}
}
