package gateway

import (
	"errors"
	"os"
	"sync"
	"time"
)

// patience is the deadline for reading from a client. net/http sets it six times for each request, nearly always to a
// later time than before, and each time costs a lock of the poller and a timer. So it is set for good only when it comes
// nearer; one that passes too early is moved by whoever waits for it.
type patience struct {
	mu   sync.Mutex
	want time.Time // what was asked for last; zero: none
	set  time.Time // what the connection has; zero: none
}

// checkAgain is the deadline of a connection that is to have none: the next one is not nearer, as a rule.
const checkAgain = 4 * time.Second

// SetReadDeadline is for net/http.
func (c *conn) SetReadDeadline(t time.Time) error {
	if c.secure != nil {
		return c.Conn.SetReadDeadline(t)
	}
	p := &c.patience
	p.mu.Lock()
	defer p.mu.Unlock()
	p.want = t
	now := time.Now()
	ahead := p.set.After(now)
	switch {
	case ahead && (t.IsZero() || !t.Before(p.set)), p.set.IsZero() && t.IsZero():
		return nil
	case t.IsZero():
		t = now.Add(checkAgain)
	}
	p.set = t
	return c.Conn.SetReadDeadline(t)
}

// SetDeadline sets both.
func (c *conn) SetDeadline(t time.Time) error {
	return errors.Join(c.SetWriteDeadline(t), c.SetReadDeadline(t))
}

// read reads until the deadline that was asked for.
func (c *conn) read(p []byte) (int, error) {
	for {
		n, err := c.Conn.Read(p)
		if err == nil || n > 0 || c.secure != nil || !errors.Is(err, os.ErrDeadlineExceeded) || !c.tooEarly() {
			return n, err
		}
	}
}

// tooEarly says whether the deadline that has passed was not the one that was asked for, and sets that.
func (c *conn) tooEarly() bool {
	p := &c.patience
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.want.IsZero() && !p.want.After(time.Now()) {
		return false
	}
	p.set = p.want
	return c.Conn.SetReadDeadline(p.want) == nil
}
