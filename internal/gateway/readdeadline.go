package gateway

import (
	"errors"
	"os"
	"sync"
	"time"

	"github.com/cohortd/cohort/internal/sys/connlimit"
)

// lazyReadDeadline avoids most updates of a connection's read deadline. net/http sets the deadline six times per
// request, nearly always to a later time, and each update locks the poller and resets a timer. The real deadline is
// therefore updated only when it moves earlier. If it fires too early, the reader sets the requested deadline and
// retries.
type lazyReadDeadline struct {
	mu        sync.Mutex
	requested connlimit.Deadline // most recently requested deadline; zero means none
	applied   time.Time          // deadline set on the connection; zero means none
}

// placeholderDeadline is set when an expired deadline is to be cleared. It is short enough that the next requested
// deadline is usually later and needs no update.
const placeholderDeadline = 4 * time.Second

// SetReadDeadline records the read deadline, and applies it lazily on plaintext connections. See lazyReadDeadline.
func (c *clientConn) SetReadDeadline(t time.Time) error {
	p := &c.readDeadline
	p.mu.Lock()
	defer p.mu.Unlock()
	p.requested = connlimit.Deadline{At: t}
	if c.tls.enabled() {
		return c.Conn.SetReadDeadline(t)
	}

	switch {
	case (t.IsZero() || !t.Before(p.applied)) && time.Until(p.applied) > 0, p.applied.IsZero() && t.IsZero():
		return nil
	case t.IsZero():
		t = time.Now().Add(placeholderDeadline)
	}
	p.applied = t
	return c.Conn.SetReadDeadline(t)
}

// awaitReadTurn takes the turn for a read, and extends the deadlines of the handshake and of further reads by the wait. It
// returns false if the connection is closed meanwhile.
func (c *clientConn) awaitReadTurn() bool {
	waited, ok := c.memory.AwaitTimedTurn()
	if waited == 0 {
		return ok
	}

	c.tls.extendHandshake(waited)

	p := &c.readDeadline
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.requested.Extend(waited) {
		p.applied = p.requested.At
		c.Conn.SetReadDeadline(p.applied)
	}
	return ok
}

// SetDeadline sets the read and write deadlines.
func (c *clientConn) SetDeadline(t time.Time) error {
	return errors.Join(c.SetWriteDeadline(t), c.SetReadDeadline(t))
}

// read reads from the connection, and retries if a deadline expired earlier than the requested one.
func (c *clientConn) read(p []byte) (int, error) {
	for {
		n, err := c.Conn.Read(p)
		if err == nil || n > 0 || c.tls.enabled() || !errors.Is(err, os.ErrDeadlineExceeded) || !c.rearmIfEarly() {
			return n, err
		}
	}
}

// rearmIfEarly reports whether the deadline that just expired was earlier than the requested one. If so, it sets the
// requested deadline.
func (c *clientConn) rearmIfEarly() bool {
	p := &c.readDeadline
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.requested.At.IsZero() && !p.requested.At.After(time.Now()) {
		return false
	}
	p.applied = p.requested.At
	return c.Conn.SetReadDeadline(p.requested.At) == nil
}
