package radius

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"syscall"
	"time"
)

const (
	mostLines   = 16  // sockets or connections to one server
	identifiers = 256 // requests that wait at once on each
	idleTime    = 90 * time.Second
)

// line is a socket or a connection to a server, with a random port of its own. All but conn and next belong to
// the server's mutex.
type line struct {
	conn    net.Conn
	next    func() ([]byte, error) // the next packet; it is overwritten by the one after
	waiting [identifiers]*call
	free    []byte // identifiers, the one longest unused first: an answer that is late finds nobody
	cut     bool
}

// call is one request and who waits for its answer.
type call struct {
	*line
	id      byte
	request *request
	done    chan outcome // has room for one
	refused int          // packets that were no answers
	why     error        // what was wrong with the last of them
}

type outcome struct {
	answer
	err error
}

// end tells who waits. Only the first call of it counts.
func (c *call) end(o outcome) {
	select {
	case c.done <- o:
	default:
	}
}

func newLine(conn net.Conn, stream bool) *line {
	l := &line{conn: conn, free: make([]byte, identifiers)}
	for i, id := range rand.Perm(identifiers) {
		l.free[i] = byte(id)
	}
	buf := make([]byte, mostLength)
	l.next = func() ([]byte, error) {
		n, err := conn.Read(buf) // a longer datagram is cut, which its length tells
		return buf[:n], err
	}
	if stream {
		r := bufio.NewReader(conn)
		l.next = func() ([]byte, error) { return framed(r, buf) }
	}
	return l
}

// framed reads a packet of a stream: RFC 6613, 2.6.
func framed(r io.Reader, buf []byte) ([]byte, error) {
	if _, err := io.ReadFull(r, buf[:authenticator]); err != nil {
		return nil, err
	}
	length := int(binary.BigEndian.Uint16(buf[2:]))
	if length < headLength || length > len(buf) {
		return nil, errShort
	}
	_, err := io.ReadFull(r, buf[authenticator:length])
	return buf[:length], err
}

// stir puts off the end of a line that is not used. An error means that it has ended already, which who waits
// for its packets sees.
func (l *line) stir() { l.conn.SetReadDeadline(time.Now().Add(idleTime)) }

// nobodyThere says whether the network told that a datagram found no server.
func nobodyThere(err error) bool {
	return errors.Is(err, syscall.ECONNREFUSED) || errors.Is(err, syscall.EHOSTUNREACH) || errors.Is(err, syscall.ENETUNREACH)
}

// listen gives the packets of l to those who wait for them, until l ends.
func (s *server) listen(l *line) {
	for {
		packet, err := l.next()
		switch {
		case err == nil:
			s.deliver(l, packet)
		case nobodyThere(err) && !s.stream:
			s.turnedAway(l, err)
		case errors.Is(err, os.ErrDeadlineExceeded) && !s.stream && s.wanted(l):
			l.stir()
		default:
			s.cut(l, err)
			return
		}
	}
}

// deliver gives a packet to the request it answers. One that answers none counts, and nothing else: who sent
// it may not have been the server.
func (s *server) deliver(l *line, packet []byte) {
	var c *call
	if len(packet) >= headLength {
		s.mu.Lock()
		c = l.waiting[packet[1]]
		s.mu.Unlock()
	}
	if c == nil {
		s.discard(nil, errStray)
		return
	}
	a, err := c.request.judge(packet, s.needSigned())
	if err != nil {
		s.discard(c, err)
		return
	}
	s.hear(a.signed)
	c.end(outcome{answer: a})
}

func (s *server) discard(c *call, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.discarded[err]++
	if c != nil {
		c.refused, c.why = c.refused+1, err
	}
}

// turnedAway ends what waits on l: nobody listens there.
func (s *server) turnedAway(l *line, err error) {
	s.fail(err)
	s.mu.Lock()
	defer s.mu.Unlock()
	l.endAll(err)
}

func (l *line) endAll(err error) {
	for _, c := range l.waiting {
		if c != nil {
			c.end(outcome{err: err})
		}
	}
}

// errCut says that a line ended before the answer came. Another may have it.
var errCut = errors.New("the connection ended")

// cut takes l out of use.
func (s *server) cut(l *line, err error) {
	l.conn.Close()
	s.mu.Lock()
	defer s.mu.Unlock()
	for i, other := range s.lines {
		if other == l {
			s.lines = append(s.lines[:i], s.lines[i+1:]...)
			break
		}
	}
	l.cut = true
	l.endAll(fmt.Errorf("%w: %w", errCut, err))
}

func (s *server) wanted(l *line) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(l.free) < identifiers
}
