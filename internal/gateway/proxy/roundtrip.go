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

// timed is a connection on which no read and no write takes longer than timeout.
type timed struct {
	net.Conn
	timeout time.Duration // 0: any time
	head    atomic.Int64  // bytes that may still come before the head must be complete; below 0: no bound

	mu   sync.Mutex
	idle bool // the server waits for the client, as we do, and may be silent as long
}

// listen begins the time that the server has to say something.
func (c *timed) listen() {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case c.idle:
		c.Conn.SetReadDeadline(time.Time{})
	case c.timeout > 0:
		c.Conn.SetReadDeadline(time.Now().Add(c.timeout)) // a closed connection has its error at the next read
	}
}

func (c *timed) setIdle(idle bool) {
	c.mu.Lock()
	c.idle = idle
	c.mu.Unlock()
	c.listen()
}

// upload is the body of a request on its way from a client to the server behind conn.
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
	c.Conn.SetDeadline(time.Now().Add(c.timeout)) // who is asked gets the time anew
	n, err := c.Conn.Write(p)
	if err != nil {
		err = relay.AnnotateTimeout(err, "http-timeout", c.timeout)
	}
	return n, err
}

// dialogue is one request to one backend, on a connection that nobody else uses.
type dialogue struct {
	conn  *timed
	in    *bufio.Reader
	load  *spool.Payload
	addr  string
	began time.Time   // to connect
	stop  func() bool // of watching the client
	sent  chan error  // nil: the body went with the head
}

// dial connects to a backend. The connection breaks when the client leaves.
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

// watch breaks the connection when the context ends.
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

// send writes the head and the body. A small body goes with the head; a larger one on its own, since some
// backends answer before they have read it. body wraps the connection where the protocol frames bodies.
func (d *dialogue) send(head []byte, l *spool.Payload, body func(io.Writer) io.WriteCloser) error {
	d.load = l
	if l.Length <= spool.MaxInMemory {
		framed := &appender{head}
		w := body(framed)
		io.Copy(w, l) // an appender takes everything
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

// appender collects what is written.
type appender struct{ b []byte }

func (a *appender) Write(p []byte) (int, error) {
	a.b = append(a.b, p...)
	return len(p), nil
}

// plainBody is the body of a protocol that does not frame it.
func plainBody(w io.Writer) io.WriteCloser { return unframed{w} }

type unframed struct{ io.Writer }

func (unframed) Close() error { return nil }

// sendBody ends in close, which waits for it. When the client fails, the backend must not take what it has
// for the whole.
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
	d.sent <- nil // a backend that stopped listening may have answered all the same
}

// noting remembers whether reading failed, to tell it from writing.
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

// headRead says that the head of the answer is complete.
func (d *dialogue) headRead() { d.conn.head.Store(-1) }

// cause is why reading the answer failed: the client's body, if that failed first.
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
		return fmt.Errorf("it closed the connection in the middle of its answer (%w)", err)
	}
	return err
}

// close ends the dialogue and whatever runs for it.
func (d *dialogue) close() {
	d.stop()
	d.conn.Close()
	if d.sent != nil {
		if len(d.sent) == 0 {
			d.load.Cancel() // it may wait for the client
		}
		<-d.sent
	}
	if d.load != nil {
		d.load.Close()
	}
}
