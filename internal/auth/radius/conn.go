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
	maxConns    = 16  // sockets or TLS connections per server
	idsPerConn  = 256 // the 8-bit Identifier limits the outstanding requests per connection
	idleTimeout = 90 * time.Second
)

// serverConn is a UDP socket or TLS connection to a RADIUS server, with its own random source port and Identifier
// space. All fields except conn and readPacket are guarded by radiusServer.mu.
type serverConn struct {
	conn       net.Conn
	readPacket func() ([]byte, error) // the returned slice is valid until the next call
	pending    [idsPerConn]*pendingRequest
	freeIDs    []byte // least recently used first, so that a late response matches no request
	closed     bool
}

// pendingRequest is a RADIUS request that holds an Identifier on a connection and awaits its response.
type pendingRequest struct {
	*serverConn
	id             byte
	request        *request
	done           chan exchangeResult // has capacity 1
	discarded      int                 // number of invalid responses received
	lastDiscardErr error               // why the last invalid response was discarded
}

type exchangeResult struct {
	response
	err error
}

// finish delivers the result to the waiting caller. Only the first call has an effect.
func (r *pendingRequest) finish(o exchangeResult) {
	select {
	case r.done <- o:
	default:
	}
}

func newServerConn(conn net.Conn, stream bool) *serverConn {
	s := &serverConn{conn: conn, freeIDs: make([]byte, idsPerConn)}
	for i, id := range rand.Perm(idsPerConn) {
		s.freeIDs[i] = byte(id)
	}

	buf := make([]byte, maxPacketLen)
	s.readPacket = func() ([]byte, error) {
		n, err := conn.Read(buf) // an oversized datagram is truncated, which the Length field reveals
		return buf[:n], err
	}

	if stream {
		r := bufio.NewReader(conn)
		s.readPacket = func() ([]byte, error) { return readStreamPacket(r, buf) }
	}
	return s
}

// readStreamPacket reads one RADIUS packet from a byte stream, framed by its Length field (RFC 6613, section 2.6).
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

// extendIdleDeadline resets the connection's idle timeout. The error is ignored: it means that the connection is
// closed, which readLoop detects.
func (s *serverConn) extendIdleDeadline() { s.conn.SetReadDeadline(time.Now().Add(idleTimeout)) }

// isUnreachable reports whether err means that the port, host or network of a datagram's destination is unreachable.
func isUnreachable(err error) bool {
	return errors.Is(err, syscall.ECONNREFUSED) || errors.Is(err, syscall.EHOSTUNREACH) || errors.Is(err, syscall.ENETUNREACH)
}

// readLoop delivers the packets from conn to their pending requests until conn is closed or idle.
func (s *radiusServer) readLoop(conn *serverConn) {
	for {
		packet, err := conn.readPacket()
		switch {
		case err == nil:
			s.deliver(conn, packet)
		case isUnreachable(err) && !s.stream:
			s.handleUnreachable(conn, err)
		case errors.Is(err, os.ErrDeadlineExceeded) && !s.stream && s.connInUse(conn):
			conn.extendIdleDeadline()
		default:
			s.closeConn(conn, err)
			return
		}
	}
}

// deliver verifies a response and passes it to the matching request. An invalid packet is only counted, because it may
// be spoofed.
func (s *radiusServer) deliver(conn *serverConn, packet []byte) {
	var r *pendingRequest
	if len(packet) >= headerLen {
		s.mu.Lock()
		r = conn.pending[packet[1]]
		s.mu.Unlock()
	}

	if r == nil {
		s.discard(nil, errUnknownID)
		return
	}

	a, err := r.request.verifyResponse(packet, s.requiresMessageAuthenticator())
	if err != nil {
		s.discard(r, err)
		return
	}
	s.recordResponse(a.signed)
	r.finish(exchangeResult{response: a})
}

func (s *radiusServer) discard(r *pendingRequest, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.discarded[err]++
	if r != nil {
		r.discarded++
		r.lastDiscardErr = err
	}
}

// handleUnreachable marks the server down and fails all pending requests on conn.
func (s *radiusServer) handleUnreachable(conn *serverConn, err error) {
	s.markDown(err)
	s.mu.Lock()
	defer s.mu.Unlock()
	conn.failPending(err)
}

func (s *serverConn) failPending(err error) {
	for _, r := range s.pending {
		if r != nil {
			r.finish(exchangeResult{err: err})
		}
	}
}

// errConnClosed reports that a connection was closed before the response arrived. The request can be retried on another
// connection.
var errConnClosed = errors.New("connection closed before a response arrived")

// closeConn closes conn, removes it from the server and fails its pending requests.
func (s *radiusServer) closeConn(conn *serverConn, err error) {
	conn.conn.Close()
	s.mu.Lock()
	defer s.mu.Unlock()
	for i, other := range s.conns {
		if other == conn {
			s.conns = append(s.conns[:i], s.conns[i+1:]...)
			break
		}
	}
	conn.closed = true
	conn.failPending(fmt.Errorf("%w: %w", errConnClosed, err))
}

func (s *radiusServer) connInUse(conn *serverConn) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(conn.freeIDs) < idsPerConn
}
