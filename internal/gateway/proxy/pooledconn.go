package proxy

import (
	"bufio"
	"bytes"
	"container/list"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"sync"
	"syscall"
	"time"

	"golang.org/x/net/http/httpguts"
	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/internal/gateway/relay"
	"github.com/cohortd/cohort/internal/gateway/spool"
)

// pooledConn is a reusable HTTP/1 connection to an upstream, for requests without a body. net/http formats the request
// and parses the response, but unlike in http.Transport, both happen on the caller's goroutine.
type pooledConn struct {
	conn            *timeoutConn
	socket          syscall.RawConn
	in              *bufio.Reader // reads through Read
	addr            string
	headerBytesLeft int // bytes left before the response headers must be complete; negative while the body is read

	idleSince time.Time
	element   *list.Element // in connPool.all
}

var requestBuffers = sync.Pool{New: func() any { return new(bytes.Buffer) }}

// roundTripPooled sends req on an idle or a new connection. The request must have no body and be safe to repeat: it is
// sent again if a reused connection ends before the first byte of the response. The caller must close the response body.
func (p *Proxy) roundTripPooled(ctx context.Context, addr string, req *http.Request) (*http.Response, error) {
	wire := requestBuffers.Get().(*bytes.Buffer)
	defer requestBuffers.Put(wire)
	wire.Reset()
	if err := writeRequest(wire, req); err != nil {
		return nil, err
	}
	for ctx.Err() == nil {
		c := p.idle.get(addr)
		reused := c != nil
		if !reused {
			var err error
			if c, err = p.dialPooled(ctx, addr); err != nil {
				return nil, err
			}
		}
		body := &pooledBody{ctx: ctx, pool: &p.idle, conn: c, stop: context.AfterFunc(ctx, c.Close)}
		resp, err := c.roundTrip(wire.Bytes(), req, p.timeout)
		if err == nil {
			body.attach(resp)
			return resp, nil
		}
		responded := c.headerBytesLeft < relay.MaxHeaderBytes
		body.Close()
		if ctx.Err() == nil && (!reused || responded || spool.IsTimeout(err)) {
			return nil, err
		}
	}
	return nil, context.Cause(ctx)
}

// writeRequest writes req in wire format. Like http.Transport, it rejects a header value with a control character.
func writeRequest(w *bytes.Buffer, req *http.Request) error {
	for name, lines := range req.Header {
		for _, line := range lines {
			if !httpguts.ValidHeaderFieldValue(line) {
				return fmt.Errorf("invalid value of request header %s", name)
			}
		}
	}
	return req.Write(w)
}

func (p *Proxy) dialPooled(ctx context.Context, addr string) (*pooledConn, error) {
	conn, err := p.connectHTTP(ctx, addr)
	if err != nil {
		return nil, err
	}
	plain := conn.Conn
	if secure, ok := plain.(*tls.Conn); ok {
		plain = secure.NetConn()
	}
	c := &pooledConn{conn: conn, addr: addr}
	c.in = bufio.NewReader(c)
	if c.socket, err = plain.(syscall.Conn).SyscallConn(); err != nil {
		c.Close()
		return nil, err
	}
	return c, nil
}

// roundTrip sends wire, the wire format of req, and reads the headers of the final response within timeout.
func (c *pooledConn) roundTrip(wire []byte, req *http.Request, timeout time.Duration) (*http.Response, error) {
	c.headerBytesLeft = relay.MaxHeaderBytes
	deadline := time.Now().Add(timeout)
	c.conn.SetDeadline(deadline)
	_, writeErr := c.conn.Conn.Write(wire) // an upstream that stopped reading may still have sent a response
	for {
		resp, err := http.ReadResponse(c.in, req)
		switch {
		case err != nil && c.headerBytesLeft == 0:
			return nil, relay.ErrHeaderTooLarge
		case err != nil && time.Now().After(deadline):
			return nil, os.ErrDeadlineExceeded // net/http reports a line that the deadline cut off as malformed
		case err != nil:
			return nil, err
		case resp.StatusCode/100 == 1 && resp.StatusCode != http.StatusSwitchingProtocols:
			continue
		}
		c.headerBytesLeft = -1
		resp.Close = resp.Close || writeErr != nil || resp.StatusCode < http.StatusOK
		return resp, nil
	}
}

// Read reads from the upstream. The headers share one deadline and one size limit; each read of the body has its own
// deadline.
func (c *pooledConn) Read(p []byte) (int, error) {
	switch {
	case c.headerBytesLeft < 0:
		return c.conn.Read(p)
	case c.headerBytesLeft == 0:
		return 0, relay.ErrHeaderTooLarge
	}
	n, err := c.conn.Conn.Read(p[:min(len(p), c.headerBytesLeft)])
	c.headerBytesLeft -= n
	return n, err
}

// Close closes the connection and interrupts a read or write in progress.
func (c *pooledConn) Close() { c.conn.Close() }

// buffersAreEmpty reports whether nothing was read beyond the end of the response. Such bytes would be taken for the
// response to the next request, which may come from another client.
func (c *pooledConn) buffersAreEmpty() bool {
	if c.in.Buffered() > 0 {
		return false
	}
	secure, ok := c.conn.Conn.(*tls.Conn)
	if !ok {
		return true
	}
	secure.SetReadDeadline(time.Unix(1, 0)) // the read can then return only what crypto/tls has buffered
	_, err := secure.Read(make([]byte, 1))
	return errors.Is(err, os.ErrDeadlineExceeded)
}

// socketIsQuiet reports whether the upstream has neither sent anything nor closed the connection since the last read.
// If not, it may have consumed a byte, and the caller must close the connection.
func (c *pooledConn) socketIsQuiet() bool {
	var readErr error
	err := c.socket.Control(func(fd uintptr) {
		var b [1]byte
		_, readErr = unix.Read(int(fd), b[:]) // the socket is non-blocking
	})
	return err == nil && readErr == unix.EAGAIN
}

// pooledBody is the body of a response on a pooledConn. It returns the connection to the pool at the end of the body,
// and closes it in every other case. Close may be called during a Read, and interrupts it.
type pooledBody struct {
	ctx  context.Context // of the request; its cancellation closes conn
	pool *connPool
	conn *pooledConn
	stop func() bool // detaches conn from ctx; the one caller that gets true owns conn

	src       io.Reader
	keepAlive bool
	err       error // result of the last read; once it is set, conn may belong to another request
}

// attach makes b the body of resp. If resp has no body, it releases the connection instead.
func (b *pooledBody) attach(resp *http.Response) {
	b.src, b.keepAlive = resp.Body, !resp.Close
	if resp.Body == http.NoBody {
		b.release(true)
		return
	}
	resp.Body = b
}

func (b *pooledBody) Read(p []byte) (n int, err error) {
	if b.err != nil {
		return 0, b.err
	}
	if n, b.err = b.src.Read(p); b.err != nil {
		b.release(b.err == io.EOF)
		if b.err != io.EOF && b.ctx.Err() != nil {
			b.err = context.Cause(b.ctx)
		}
	}
	return n, b.err
}

func (b *pooledBody) Close() error {
	b.release(false)
	return nil
}

// release gives up the connection. Only the first call has an effect.
func (b *pooledBody) release(complete bool) {
	switch {
	case !b.stop():
	case complete && b.keepAlive && b.conn.buffersAreEmpty():
		b.pool.put(b.conn)
	default:
		b.conn.Close()
	}
}
