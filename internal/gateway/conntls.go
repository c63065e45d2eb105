package gateway

import (
	"crypto/tls"
	"errors"
	"io"
	"net"
	"sync/atomic"
	"time"

	"github.com/cohortd/cohort/internal/sys/connlimit"
)

// tlsSession is the TLS state of a clientConn. The zero value is a plaintext connection.
type tlsSession struct {
	conn              *tls.Conn            // nil for plaintext
	state             *tls.ConnectionState // nil until the handshake has succeeded
	handshakeDeadline connlimit.Deadline   // for the writes of the handshake
	written           atomic.Int64         // bytes that the socket has accepted, including the overhead of TLS
}

// handshakeWriteTimeout is the least timeout for writes that happen before the first request, such as the TLS handshake.
const handshakeWriteTimeout = 5 * time.Second

func (s *tlsSession) enabled() bool { return s.conn != nil }

func (s *tlsSession) needsHandshake() bool { return s.enabled() && s.state == nil }

// handshake performs the TLS handshake. It is called from clientConn.Read, so the read deadline set by net/http
// applies. timeout is the write timeout of the connection.
func (s *tlsSession) handshake(timeout time.Duration) error {
	s.handshakeDeadline.At = time.Now().Add(max(timeout, handshakeWriteTimeout)) // includes the wait for the ClientHello
	s.conn.SetWriteDeadline(s.handshakeDeadline.At)
	err := s.conn.Handshake()
	if plain, ok := errors.AsType[tls.RecordHeaderError](err); ok && plain.Conn != nil && isPrintableASCII(plain.RecordHeader[:]) {
		io.WriteString(plain.Conn, badRequestHeader+"This address accepts only HTTPS requests\n")
	}
	if err != nil {
		return io.EOF // on any other error net/http would write a response
	}
	s.conn.SetWriteDeadline(time.Time{})
	state := s.conn.ConnectionState()
	s.state = &state
	return nil
}

// extendHandshake postpones the write deadline of an unfinished handshake by the time that it has waited for a turn.
func (s *tlsSession) extendHandshake(waited time.Duration) {
	if s.needsHandshake() && s.handshakeDeadline.Extend(waited) {
		s.conn.SetWriteDeadline(s.handshakeDeadline.At)
	}
}

// handshakeConn is the connection below TLS. It takes a turn for each read of the handshake, whose work is done before
// clientConn.Read returns. It also counts the bytes that are written.
type handshakeConn struct {
	net.Conn
	client *clientConn
}

// Read implements net.Conn.
func (c handshakeConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if n > 0 && c.client.tls.needsHandshake() && !c.client.awaitReadTurn() {
		return 0, net.ErrClosed
	}
	return n, err
}

// Write implements net.Conn.
func (c handshakeConn) Write(p []byte) (int, error) {
	n, err := c.Conn.Write(p)
	c.client.tls.written.Add(int64(n))
	return n, err
}
