package gateway

import (
	"errors"
	"net"
	"net/http"
	"os"
	"time"
)

// goAwayFrame is a GOAWAY frame with the last stream 0 and the code NO_ERROR (RFC 9113, section 6.8).
const goAwayFrame = "\x00\x00\x08\x07\x00\x00\x00\x00\x00" + "\x00\x00\x00\x00" + "\x00\x00\x00\x00"

// setHTTP2IdleDeadline applies the idle timeout to an HTTP/2 connection, as a read deadline. The idle timer of net/http is
// disabled: a connection that ends with an open stream restarts it, and then stays in memory until it fires.
func (c *clientConn) setHTTP2IdleDeadline(state http.ConnState, timeout time.Duration) {
	if c.http2.Load() == nil {
		return
	}

	switch state {
	case http.StateIdle:
		c.SetReadDeadline(time.Now().Add(timeout))
	case http.StateActive:
		c.SetReadDeadline(time.Time{})
	}
}

// readFrames is Read for an HTTP/2 connection. At the idle deadline it returns a GOAWAY frame as if the client had sent it.
// net/http responds with its own GOAWAY, which names the last stream that it has accepted, and then closes the connection.
func (c *clientConn) readFrames(p []byte, m *http2Meter) (int, error) {
	if len(c.injected) > 0 {
		n := copy(p, c.injected)
		c.injected = c.injected[n:]
		return n, nil
	}

	n, err := c.Conn.Read(p)
	if n == 0 && errors.Is(err, os.ErrDeadlineExceeded) && m.betweenFrames() {
		c.SetReadDeadline(time.Time{})
		c.injected = []byte(goAwayFrame)
		return c.readFrames(p, m)
	}

	m.received(p[:n])
	if m.resetFlood() {
		c.resetFloods.Record()
		time.Sleep(resetFloodGrace)
		c.memory.Close()
		return 0, net.ErrClosed
	}

	if n > 0 && !c.memory.AwaitTurn() {
		return 0, net.ErrClosed
	}
	return n, err
}

// A reset stream costs the server about as much as a request, but the client does not have to wait for a response. A
// browser resets up to maxConcurrentStreams at once when it leaves a page.
const (
	maxUnansweredResets = 10 * maxConcurrentStreams
	resetInterval       = time.Second / maxConcurrentStreams
)

// resetFloodGrace is how long a connection that has reset too many streams stays open without being read. net/http may
// have detected the flood too, and then needs time to send its GOAWAY frame.
const resetFloodGrace = time.Second

// resetCounter detects a connection that does little but reset streams, or provoke resets by the server. It is a leaky
// bucket. Each response and each resetInterval removes one reset.
type resetCounter struct {
	level   int
	drained time.Time // the time up to which the bucket has leaked
}

// addReset counts a stream that either side has reset.
func (r *resetCounter) addReset(now time.Time) {
	leaked := int64(now.Sub(r.drained) / resetInterval)
	if leaked >= int64(r.level) {
		r.level = 0
		r.drained = now
	} else {
		r.level -= int(leaked)
		r.drained = r.drained.Add(time.Duration(leaked) * resetInterval)
	}
	r.level++
}

// addResponse counts a response that the server has begun to send.
func (r *resetCounter) addResponse() { r.level = max(r.level-1, 0) }

func (r *resetCounter) exceeded() bool { return r.level > maxUnansweredResets }
