package proxy

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/url"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cohortd/cohort/internal/gateway/spool"
)

const (
	maxIdlePerUpstream = 128

	// unsafeIdleTimeout is how long a connection of the unsafe pool stays idle. It is below the keep-alive timeouts of common
	// servers, so that they do not close a connection just as it is reused.
	unsafeIdleTimeout = 500 * time.Millisecond
)

// roundTripHTTP1 sends req on a pooled or a new connection. buffered is the reader in req.Body if that is in memory, or nil.
//
// An upstream may close an idle connection just as it is reused. A read-only request is then sent once more, on a new
// connection. Any other request may already have had an effect, so it gets a new connection unless Config.AlwaysReuse is set.
// HEAD always gets one, because some servers send a body in response to it.
func (p *Proxy) roundTripHTTP1(ctx context.Context, req *http.Request, buffered *bytes.Reader) (*http.Response, error) {
	shared := p.shared.Load()
	switch {
	case req.Method == http.MethodHead, authenticatesConnection(req.Header):
	case req.Body == nil && (req.Method == http.MethodGet || req.Method == http.MethodOptions):
		a := &pooledAttempt{ackTimeout: p.connectTimeout}
		if resp, err := a.roundTrip(ctx, shared.pooled, req); !errors.Is(err, errResend) {
			return resp, err
		}
	case shared.unsafe != nil && (req.Body == nil || buffered != nil):
		return p.roundTripUnsafe(ctx, shared.unsafe, req, buffered)
	}
	return p.roundTripUnpooled(ctx, req)
}

// roundTripUnpooled sends req on a new connection.
func (p *Proxy) roundTripUnpooled(ctx context.Context, req *http.Request) (*http.Response, error) {
	var conn *uploadConn
	ctx = httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{
		GotConn: func(info httptrace.GotConnInfo) { conn, _ = info.Conn.(*uploadConn) },
	})

	resp, err := p.unpooled.RoundTrip(req.WithContext(ctx))
	if err != nil && conn != nil {
		return nil, conn.timeoutOr(err)
	}
	return resp, err
}

// errStaleConnection is wrapped by the failure of a request that cannot be repeated, if the upstream may merely have closed
// an idle connection.
var errStaleConnection = errors.New("the upstream closed a reused connection (see http-reuse)")

// roundTripUnsafe sends a request that must not be repeated through pool. It changes to a new connection only if no byte of
// the request was written.
func (p *Proxy) roundTripUnsafe(
	ctx context.Context, pool *http.Transport, req *http.Request, buffered *bytes.Reader,
) (*http.Response, error) {
	var unread bytes.Reader
	if buffered != nil {
		unread = *buffered
	}

	a := &pooledAttempt{needsSuccess: true}
	if req.Body == nil {
		a.ackTimeout = p.connectTimeout
	}

	resp, err := a.roundTrip(ctx, pool, req)
	switch {
	case err == nil, !a.reused, ctx.Err() != nil:
		return resp, err
	case a.wroteNothing():
		req = req.WithContext(ctx)
		if buffered != nil {
			req.Body = io.NopCloser(&unread)
		}
		return p.roundTripUnpooled(ctx, req)
	case a.responded.Load(), spool.IsTimeout(err):
		return nil, err
	}
	return nil, fmt.Errorf("%w: %w", errStaleConnection, err)
}

// authenticatesConnection reports whether the request uses an authentication scheme with which the upstream may log in
// the connection instead of the request (RFC 4559, section 6). No other request may use that connection.
func authenticatesConnection(header http.Header) bool {
	for _, line := range slices.Concat(header["Authorization"], header["Proxy-Authorization"]) {
		for credentials := range strings.SplitSeq(line, ",") { // repeated headers have been joined
			credentials = strings.TrimSpace(credentials)
			for _, scheme := range []string{"NTLM", "Negotiate", "Kerberos"} {
				if len(credentials) >= len(scheme) && strings.EqualFold(credentials[:len(scheme)], scheme) {
					return true
				}
			}
		}
	}
	return false
}

// pooledAttempt is one attempt to send a request through a pool. It is stored in the context under attemptKey.
type pooledAttempt struct {
	// needsSuccess closes the connection after any status but 2xx, with which a server is most likely to leave a body unread.
	needsSuccess bool

	// ackTimeout is how long a reused connection waits for the request to be acknowledged, which detects a host that has
	// vanished. It is 0 for a request with a body, because the kernel also applies it to an upstream that reads slowly.
	ackTimeout time.Duration

	started      bool
	conn         *pooledConn
	reused       bool  // conn was idle in the pool
	clean        bool  // conn has passed its checks
	writesBefore int64 // of earlier requests on conn
	responded    atomic.Bool
}

type attemptKey struct{}

var errResend = errors.New("a reused connection was closed before the response")

// preventResend is the Proxy function of the pools, which call it before each attempt. It fails the second
// one, because the transport would repeat the request on every idle connection in turn.
func preventResend(req *http.Request) (*url.URL, error) {
	a := req.Context().Value(attemptKey{}).(*pooledAttempt)
	if a.started {
		return nil, errResend
	}
	a.started = true
	return nil, nil
}

// roundTrip sends req once. It returns errResend if a reused connection ended before the response began, and the transport
// would have repeated the request. After an error, the connection is closed.
func (a *pooledAttempt) roundTrip(ctx context.Context, pool *http.Transport, req *http.Request) (*http.Response, error) {
	ctx = httptrace.WithClientTrace(context.WithValue(ctx, attemptKey{}, a), &httptrace.ClientTrace{
		GotConn: func(info httptrace.GotConnInfo) {
			a.conn = info.Conn.(*pooledConn)
			a.reused = info.Reused
			a.clean = a.conn.awaitClean()
			a.writesBefore = a.conn.writes.Load()
			if a.reused && a.clean {
				a.conn.setAckTimeout(a.ackTimeout)
			}
		},
		GotFirstResponseByte: func() { a.responded.Store(true) },
		PutIdleConn:          func(error) { a.conn.idle = true },
	})

	resp, err := pool.RoundTrip(req.WithContext(ctx))
	switch {
	case a.conn == nil:
	case !a.clean: // closing does not discard what the transport has already read, which it takes for the response
		a.conn.Close()
		if err == nil {
			resp.Body.Close()
		}
		return nil, errResend
	case err != nil:
		a.conn.Close()
		return nil, a.conn.timeoutOr(err)
	case mayHaveLateBody(resp):
		a.conn.Close()
	case a.needsSuccess && resp.StatusCode/100 != 2:
		resp.Body = closingBody{resp.Body, a.conn}
		a.conn.retired.Store(true)
		a.conn.passed()
	default:
		a.conn.passed()
	}
	return resp, err
}

// wroteNothing reports whether the upstream cannot have received any part of the request. The connection must be closed, so
// that a later write fails.
func (a *pooledAttempt) wroteNothing() bool { return a.conn.writes.Load() == a.writesBefore }

// closingBody is a response body that closes its connection.
type closingBody struct {
	io.ReadCloser
	conn *pooledConn
}

func (b closingBody) Close() error {
	b.conn.Close()
	return b.ReadCloser.Close()
}

// mayHaveLateBody reports whether the upstream may send a body that HTTP does not allow for the response. Some servers
// pass on whatever the application writes.
func mayHaveLateBody(resp *http.Response) bool {
	bodiless := resp.StatusCode == http.StatusNoContent || resp.StatusCode == http.StatusNotModified
	return bodiless && resp.Header.Get("Content-Length") != "0"
}

// pooledConn is a connection of a pool. Bytes that follow a response would be taken for the response to the
// next request, which may come from another client. The transport offers the connection to that request before anything
// has ruled this out, so the request waits for two checks: that the response cannot have a late body, and that nothing
// was read beyond its end. A check that fails closes the connection.
type pooledConn struct {
	*timeoutConn
	checks chan struct{} // receives a value for each check that has passed
	idle   bool          // the response has ended; used only by the transport's reading goroutine

	ackMu      sync.Mutex
	ackTimeout time.Duration // as set in the kernel
	ackExpires time.Time
	ackTimer   *time.Timer // runs expireAckTimeout

	retired atomic.Bool  // the connection is closed with the body of its current response
	writes  atomic.Int64 // calls of Write that may have sent something
}

const checksPerResponse = 2

func newPooledConn(conn *timeoutConn) *pooledConn {
	c := &pooledConn{timeoutConn: conn, checks: make(chan struct{}, checksPerResponse)}
	for range checksPerResponse {
		c.passed()
	}
	return c
}

// setAckTimeout calls limitUnacknowledged for the next request. The limit is removed once it would have ended the connection,
// because the kernel also applies it to keep-alive probes: a single lost one would end a slow request.
func (c *pooledConn) setAckTimeout(limit time.Duration) {
	c.ackMu.Lock()
	defer c.ackMu.Unlock()
	if c.ackTimeout != limit {
		c.ackTimeout = limit
		limitUnacknowledged(c.Conn, limit)
	}
	if limit == 0 {
		return
	}

	const margin = 3 * time.Second // the kernel counts from the first retransmission
	c.ackExpires = time.Now().Add(limit + margin)
	if c.ackTimer == nil {
		c.ackTimer = time.AfterFunc(limit+margin, c.expireAckTimeout)
		return
	}
	c.ackTimer.Reset(limit + margin)
}

func (c *pooledConn) expireAckTimeout() {
	c.ackMu.Lock()
	defer c.ackMu.Unlock()
	if time.Now().Before(c.ackExpires) {
		return // another request has begun since the timer fired
	}

	c.ackTimeout = 0
	limitUnacknowledged(c.Conn, 0)
}

func (c *pooledConn) passed() {
	select {
	case c.checks <- struct{}{}:
	case <-c.closed:
	}
}

// awaitClean waits until the previous response has passed both checks. It returns false if the connection is closed.
func (c *pooledConn) awaitClean() bool {
	for range checksPerResponse {
		select {
		case <-c.checks:
		case <-c.closed:
			return false
		}
	}

	if c.retired.Load() { // its response has ended, but the body has not been closed yet
		c.Close()
		return false
	}
	return true
}

// Write writes to the upstream, and counts the attempt unless the connection is closed.
func (c *pooledConn) Write(p []byte) (int, error) {
	select {
	case <-c.closed:
		return 0, net.ErrClosed
	default:
	}

	c.writes.Add(1)
	return c.writeBeforeResponse(p)
}

// Read reads from the upstream. After a response, the transport calls it only if its own buffer is empty, and otherwise
// closes the connection.
func (c *pooledConn) Read(p []byte) (int, error) {
	if c.idle {
		c.idle = false
		if secure, ok := c.Conn.(*tls.Conn); ok {
			secure.SetReadDeadline(time.Unix(1, 0)) // the read can then return only what crypto/tls has buffered
			if _, err := secure.Read(p); !errors.Is(err, os.ErrDeadlineExceeded) {
				return 0, errors.New("the upstream sent data after its response")
			}
		}
		c.passed()
	}
	return c.timeoutConn.Read(p)
}
