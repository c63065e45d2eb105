package proxy

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cohortd/cohort/internal/gateway/relay"
	"github.com/cohortd/cohort/internal/gateway/spool"
)

// timeoutConn is an upstream connection that applies a timeout to every read and write, and limits the size of the
// response headers.
type timed struct {
	net.Conn
	timeout time.Duration // 0 means no timeout
	head    atomic.Int64  // bytes left before the response headers must be complete; negative means no limit

	mu   sync.Mutex
	idle bool // the gateway is waiting for request body from the client, so the read timeout is suspended
}

// resetReadDeadline restarts the read timeout, or clears it while the gateway is waiting for the client.
func (c *timed) listen() {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case c.idle:
		c.Conn.SetReadDeadline(time.Time{})
	case c.timeout > 0:
		c.Conn.SetReadDeadline(time.Now().Add(c.timeout)) // on a closed connection, the next read reports the error
	}
}

func (c *timed) setIdle(idle bool) {
	c.mu.Lock()
	c.idle = idle
	c.mu.Unlock()
	c.listen()
}

// uploadReader reads a request body that is being streamed to an upstream. It suspends the read timeout of the upstream
// connection while it waits for the client.
type upload struct {
	io.Reader
	conn *timed
}

func (u upload) Read(p []byte) (int, error) {
	u.conn.setIdle(true)
	defer u.conn.setIdle(false)
	n, err := u.Reader.Read(p)
	if err != nil && !errors.Is(err, io.EOF) {
		err = spool.BodyError(err)
	}
	return n, err
}

func (c *timed) Read(p []byte) (int, error) {
	if left := c.head.Load(); left == 0 {
		return 0, relay.ErrHeaderTooLarge
	} else if left > 0 && int64(len(p)) > left {
		p = p[:left]
	}
	c.listen()
	n, err := c.Conn.Read(p)
	if err != nil {
		err = relay.AnnotateTimeout(err, "http-timeout", c.timeout)
	}
	if c.head.Load() > 0 {
		c.head.Add(-int64(n))
	}
	return n, err
}

func (c *timed) Write(p []byte) (int, error) {
	c.Conn.SetDeadline(time.Now().Add(c.timeout)) // every write also restarts the read timeout
	n, err := c.Conn.Write(p)
	if err != nil {
		err = relay.AnnotateTimeout(err, "http-timeout", c.timeout)
	}
	return n, err
}

// roundTrip is one request to one upstream over a dedicated connection.
type dialogue struct {
	conn  *timed
	in    *bufio.Reader
	load  *spool.Payload
	addr  string
	began time.Time   // when dialing started
	stop  func() bool // stops closing the connection on context cancellation
	sent  chan error  // result of sendBody; nil if the body was sent together with the headers
}

// dial connects to an upstream. The connection is closed when ctx is canceled, for example because the client
// disconnected.
func (p *Proxy) dial(ctx context.Context, addr string) (*dialogue, error) {
	began := time.Now()
	conn, err := p.connect(ctx, addr)
	if err != nil {
		return nil, err
	}
	d := &dialogue{conn: conn, in: bufio.NewReader(conn), addr: addr, began: began}
	d.watch(ctx)
	return d, nil
}

// closeOnCancel arranges for the connection to be closed when ctx is canceled.
func (d *dialogue) watch(ctx context.Context) {
	d.stop = context.AfterFunc(ctx, func() { d.conn.Close() })
}

func (p *Proxy) connect(ctx context.Context, addr string) (*timed, error) {
	ctx, cancel := context.WithTimeout(ctx, p.connectTimeout)
	defer cancel()
	kind, address := SplitAddr(addr)
	conn, err := new(net.Dialer).DialContext(ctx, kind, address)
	if err != nil {
		return nil, relay.AnnotateTimeout(err, "http-connect-timeout", p.connectTimeout)
	}
	c := &timed{Conn: conn, timeout: p.timeout}
	c.head.Store(relay.MaxHeaderBytes)
	return c, nil
}

// send writes the request headers and body to the upstream. A small body goes in the same write as the headers. A large
// one is sent from a goroutine, because some upstreams respond before they have read it. The body function wraps the
// connection in the framing of the protocol.
func (d *dialogue) send(head []byte, l *spool.Payload, body func(io.Writer) io.WriteCloser) error {
	d.load = l
	if l.Length <= spool.MaxInMemory {
		framed := &appender{head}
		w := body(framed)
		io.Copy(w, l) // appendWriter cannot fail
		w.Close()
		_, err := d.conn.Write(framed.b)
		return err
	}
	if _, err := d.conn.Write(head); err != nil {
		return err
	}
	d.sent = make(chan error, 1)
	go d.sendBody(body(d.conn))
	return nil
}

// appendWriter is an io.Writer that appends to a byte slice.
type appender struct{ b []byte }

func (a *appender) Write(p []byte) (int, error) {
	a.b = append(a.b, p...)
	return len(p), nil
}

// unframedBody returns a body writer for protocols that send the request body without framing.
func plainBody(w io.Writer) io.WriteCloser { return unframed{w} }

type unframed struct{ io.Writer }

func (unframed) Close() error { return nil }

// sendBody streams the request body to the upstream and reports the result on d.sent; close waits for it. If reading
// from the client fails, sendBody closes the connection so that the upstream does not accept a truncated body as
// complete.
func (d *dialogue) sendBody(w io.WriteCloser) {
	source := &noting{r: io.LimitReader(upload{d.load, d.conn}, d.load.Length)}
	n, err := io.Copy(struct{ io.Writer }{w}, source)
	if source.err == nil && err == nil && n < d.load.Length {
		source.err = spool.BodyError(io.ErrUnexpectedEOF)
	}
	if source.err != nil {
		d.sent <- source.err
		d.conn.Close()
		return
	}
	if err == nil {
		w.Close()
	}
	d.sent <- nil // an upstream that stopped reading may still have sent a response
}

// errTrackingReader records read errors, so that a failed io.Copy can be attributed to the reader or the writer.
type noting struct {
	r   io.Reader
	err error
}

func (n *noting) Read(p []byte) (int, error) {
	k, err := n.r.Read(p)
	if err != nil && !errors.Is(err, io.EOF) {
		n.err = err
	}
	return k, err
}

// headersDone lifts the header size limit once the response headers have been read.
func (d *dialogue) headRead() { d.conn.head.Store(-1) }

// rootCause explains a failure to read the response. If reading the client's request body failed first, it returns that
// error instead.
func (d *dialogue) cause(err error) error {
	if d.sent != nil {
		select {
		case sent := <-d.sent:
			d.sent <- sent
			if sent != nil {
				return sent
			}
		default:
		}
	}
	if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
		return fmt.Errorf("connection closed before the response was complete: %w", err)
	}
	return err
}

// close closes the connection, waits for the goroutine that sends the body, and releases the body.
func (d *dialogue) close() {
	d.stop()
	d.conn.Close()
	if d.sent != nil {
		if len(d.sent) == 0 {
			d.load.Cancel() // sendBody may be blocked reading from the client
		}
		<-d.sent
	}
	if d.load != nil {
		d.load.Close()
	}
}
