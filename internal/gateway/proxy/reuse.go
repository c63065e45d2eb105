package proxy

import (
	"context"
	"crypto/tls"
	"errors"
	"net/http"
	"net/http/httptrace"
	"net/url"
	"os"
	"slices"
	"strings"
	"time"
)

const maxIdlePerUpstream = 128

// roundTripHTTP1 sends req on a pooled or a new connection. An upstream may close an idle connection just as it is
// reused. A read-only request is then sent once more, on a new connection. Any other request may already have had an
// effect, so it always gets a new connection. So does HEAD, because some servers send a body in response to it.
func (p *Proxy) roundTripHTTP1(ctx context.Context, req *http.Request) (*http.Response, error) {
	if req.Body == nil && (req.Method == http.MethodGet || req.Method == http.MethodOptions) && !authenticatesConnection(req.Header) {
		if resp, err := p.roundTripPooled(ctx, req); !errors.Is(err, errResend) {
			return resp, err
		}
	}
	return p.unpooled.RoundTrip(req.WithContext(ctx))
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

// pooledAttempt is the state of one call of roundTripPooled. It is stored in the context under attemptKey.
type pooledAttempt struct {
	started bool
	conn    *pooledConn
	clean   bool // conn has passed its checks
}

type attemptKey struct{}

var errResend = errors.New("a reused connection was closed before the response")

// preventResend is the Proxy function of the pooled transport, which calls it before each attempt. It fails the second
// one, because the transport would repeat the request on every idle connection in turn.
func preventResend(req *http.Request) (*url.URL, error) {
	a := req.Context().Value(attemptKey{}).(*pooledAttempt)
	if a.started {
		return nil, errResend
	}
	a.started = true
	return nil, nil
}

// roundTripPooled sends req once. It returns errResend if a reused connection ended before the response began.
func (p *Proxy) roundTripPooled(ctx context.Context, req *http.Request) (*http.Response, error) {
	a := new(pooledAttempt)
	ctx = httptrace.WithClientTrace(context.WithValue(ctx, attemptKey{}, a), &httptrace.ClientTrace{
		GotConn: func(info httptrace.GotConnInfo) {
			a.conn = info.Conn.(*pooledConn)
			a.clean = a.conn.awaitClean()
		},
		PutIdleConn: func(error) { a.conn.idle = true },
	})
	resp, err := p.shared.Load().pooled.RoundTrip(req.WithContext(ctx))
	switch {
	case a.conn == nil:
	case !a.clean: // closing does not discard what the transport has already read, which it takes for the response
		if err == nil {
			resp.Body.Close()
		}
		return nil, errResend
	case err != nil, mayHaveLateBody(resp):
		a.conn.Close()
	default:
		a.conn.passed()
	}
	return resp, err
}

// mayHaveLateBody reports whether the upstream may send a body that HTTP does not allow for the response. Some servers
// pass on whatever the application writes.
func mayHaveLateBody(resp *http.Response) bool {
	bodiless := resp.StatusCode == http.StatusNoContent || resp.StatusCode == http.StatusNotModified
	return bodiless && resp.Header.Get("Content-Length") != "0"
}

// pooledConn is a connection of the pooled transport. Bytes that follow a response would be taken for the response to the
// next request, which may come from another client. The transport offers the connection to that request before anything
// has ruled this out, so the request waits for two checks: that the response cannot have a late body, and that nothing
// was read beyond its end. A check that fails closes the connection.
type pooledConn struct {
	*timeoutConn
	checks chan struct{} // receives a value for each check that has passed
	idle   bool          // the response has ended; used only by the transport's reading goroutine
}

const checksPerResponse = 2

func newPooledConn(conn *timeoutConn) *pooledConn {
	c := &pooledConn{timeoutConn: conn, checks: make(chan struct{}, checksPerResponse)}
	for range checksPerResponse {
		c.passed()
	}
	return c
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
	return true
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
