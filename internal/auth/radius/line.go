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
	maxConns    = 16  // sockets or connections to one server
	idsPerConn  = 256 // requests that wait at once on each
	idleTimeout = 90 * time.Second
)

// serverConn is a socket or a connection to a server, with a random port of its own. All but conn and next belong to
// the server's mutex.
type serverConn struct {
	conn       net.Conn
	readPacket func() ([]byte, error) // the next packet; it is overwritten by the one after
	pending    [idsPerConn]*pendingRequest
	freeIDs    []byte // identifiers, the one longest unused first: an answer that is late finds nobody
	closed     bool
}

// pendingRequest is one request and who waits for its answer.
type pendingRequest struct {
	*serverConn
	id             byte
	request        *request
	done           chan exchangeResult // has room for one
	discarded      int                 // packets that were no answers
	lastDiscardErr error               // what was wrong with the last of them
}

type exchangeResult struct {
	response
	err error
}

// finish tells who waits. Only the first call of it counts.
func (c *pendingRequest) finish(o exchangeResult) {
	select {
	case c.done <- o:
	default:
	}
}

func newServerConn(conn net.Conn, stream bool) *serverConn {
	l := &serverConn{conn: conn, freeIDs: make([]byte, idsPerConn)}
	for i, id := range rand.Perm(idsPerConn) {
		l.freeIDs[i] = byte(id)
	}
	buf := make([]byte, maxPacketLen)
	l.readPacket = func() ([]byte, error) {
		n, err := conn.Read(buf) // a longer datagram is cut, which its length tells
		return buf[:n], err
	}
	if stream {
		r := bufio.NewReader(conn)
		l.readPacket = func() ([]byte, error) { return readStreamPacket(r, buf) }
	}
	return l
}

// readStreamPacket reads a packet of a stream: RFC 6613, 2.6.
func readStreamPacket(r io.Reader, buf []byte) ([]byte, error) {
	if _, err := io.ReadFull(r, buf[:authenticatorOffset]); err != nil {
		return nil, err
	}
	length := int(binary.BigEndian.Uint16(buf[2:]))
	if length < headerLen || length > len(buf) {
		return nil, errTruncated
	}
	_, err := io.ReadFull(r, buf[authenticatorOffset:length])
	return buf[:length], err
}

// extendIdleDeadline puts off the end of a line that is not used. An error means that it has ended already, which who waits
// for its packets sees.
func (l *serverConn) extendIdleDeadline() { l.conn.SetReadDeadline(time.Now().Add(idleTimeout)) }

// isUnreachable says whether the network told that a datagram found no server.
func isUnreachable(err error) bool {
	return errors.Is(err, syscall.ECONNREFUSED) || errors.Is(err, syscall.EHOSTUNREACH) || errors.Is(err, syscall.ENETUNREACH)
}

// readLoop gives the packets of l to those who wait for them, until l ends.
func (s *radiusServer) readLoop(l *serverConn) {
	for {
		packet, err := l.readPacket()
		switch {
		case err == nil:
			s.deliver(l, packet)
		case isUnreachable(err) && !s.stream:
			s.handleUnreachable(l, err)
		case errors.Is(err, os.ErrDeadlineExceeded) && !s.stream && s.connInUse(l):
			l.extendIdleDeadline()
		default:
			s.closeConn(l, err)
			return
		}
	}
}

// deliver gives a packet to the request it answers. One that answers none counts, and nothing else: who sent
// it may not have been the server.
func (s *radiusServer) deliver(l *serverConn, packet []byte) {
	var c *pendingRequest
	if len(packet) >= headerLen {
		s.mu.Lock()
		c = l.pending[packet[1]]
		s.mu.Unlock()
	}
	if c == nil {
		s.discard(nil, errUnknownID)
		return
	}
	a, err := c.request.verifyResponse(packet, s.requiresMessageAuthenticator())
	if err != nil {
		s.discard(c, err)
		return
	}
	s.recordResponse(a.signed)
	c.finish(exchangeResult{response: a})
}

func (s *radiusServer) discard(c *pendingRequest, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.discarded[err]++
	if c != nil {
		c.discarded, c.lastDiscardErr = c.discarded+1, err
	}
}

// handleUnreachable ends what waits on l: nobody listens there.
func (s *radiusServer) handleUnreachable(l *serverConn, err error) {
	s.markDown(err)
	s.mu.Lock()
	defer s.mu.Unlock()
	l.failPending(err)
}

func (l *serverConn) failPending(err error) {
	for _, c := range l.pending {
		if c != nil {
			c.finish(exchangeResult{err: err})
		}
	}
}

// errConnClosed says that a line ended before the answer came. Another may have it.
var errConnClosed = errors.New("the connection ended")

// closeConn takes l out of use.
func (s *radiusServer) closeConn(l *serverConn, err error) {
	l.conn.Close()
	s.mu.Lock()
	defer s.mu.Unlock()
	for i, other := range s.conns {
		if other == l {
			s.conns = append(s.conns[:i], s.conns[i+1:]...)
			break
		}
	}
	l.closed = true
	l.failPending(fmt.Errorf("%w: %w", errConnClosed, err))
}

func (s *radiusServer) connInUse(l *serverConn) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(l.freeIDs) < idsPerConn
}
