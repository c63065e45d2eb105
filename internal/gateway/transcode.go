package gateway

import (
	"bytes"
	"errors"
	"io"
	"net"
	"slices"
	"strconv"
	"time"

	"github.com/cohortd/cohort/internal/gateway/fastcgi"
	"github.com/cohortd/cohort/internal/gateway/scgi"
	"github.com/cohortd/cohort/internal/gateway/uwsgi"
)

// Protocol is a protocol in which a reverse proxy forwards requests to the gateway.
type Protocol string

// The supported protocols. Each carries CGI-style variables followed by the request body.
const (
	ProtocolUWSGI   Protocol = "uwsgi"
	ProtocolSCGI    Protocol = "scgi"
	ProtocolFastCGI Protocol = "fastcgi"
)

// transcodingConn makes an SCGI or FastCGI connection look like a uwsgi protocol connection. Read returns a uwsgi
// packet followed by the body, and Write accepts an HTTP response.
type transcodingConn struct {
	net.Conn
	protocol  Protocol
	awaitTurn func() bool // nil until the connection is admitted

	raw  []byte // received bytes that are not a complete record yet
	next []byte // translated bytes that Read has not returned yet
	vars []byte // FastCGI params received so far

	requestID   uint16 // FastCGI request ID
	headersRead bool   // all variables have been read; the rest is the body
	wroteStatus bool   // the status line has been written
	ended       bool

	modifier1, modifier2 uint8 // applied to every request, because SCGI and FastCGI have no modifiers
}

// errWrongProtocol is returned when the client does not speak the protocol of the listener.
var errWrongProtocol = errors.New("gateway: client does not use the listener's protocol")

// Read returns the request as a uwsgi packet followed by the body. It can be called again after a read deadline has
// expired.
func (c *transcodingConn) Read(p []byte) (int, error) {
	for len(c.next) == 0 {
		if c.protocol == ProtocolSCGI && c.headersRead {
			return c.Conn.Read(p)
		}
		take := c.readFastCGIRecord
		if c.protocol == ProtocolSCGI {
			take = c.readSCGIHeader
		}
		if err := take(); err != nil {
			return 0, err
		}
	}

	n := copy(p, c.next)
	c.next = c.next[n:]
	return n, nil
}

// fill reads until exactly n bytes are buffered. Each read takes a turn, because Read does not return while it skips records.
func (c *transcodingConn) fill(n int) error {
	for len(c.raw) < n {
		have := len(c.raw)
		c.raw = slices.Grow(c.raw, n-have)
		m, err := c.Conn.Read(c.raw[have:n])
		c.raw = c.raw[:have+m]
		if err != nil {
			return err
		}
		if c.awaitTurn != nil && !c.awaitTurn() {
			return net.ErrClosed
		}
	}
	return nil
}

// minSCGIHeaderBytes is a lower bound on the size of SCGI request headers, which always start with CONTENT_LENGTH.
const minSCGIHeaderBytes = 16

// readSCGIHeader reads the headers of an SCGI request and queues them as a uwsgi packet.
func (c *transcodingConn) readSCGIHeader() error {
	if err := c.fill(minSCGIHeaderBytes); err != nil {
		return err
	}

	digits, _, ok := bytes.Cut(c.raw[:minSCGIHeaderBytes], []byte(":"))
	length, err := strconv.Atoi(string(digits))
	if !ok || err != nil || length < 0 || length > 2*uwsgi.MaxVars {
		return errWrongProtocol
	}

	if err := c.fill(len(digits) + 1 + length + 1); err != nil {
		return err
	}

	var vars [][2]string
	if _, err := scgi.ParseRequest(c.raw, func(name, value string) { vars = append(vars, [2]string{name, value}) }); err != nil {
		return errWrongProtocol
	}
	return c.queuePacket(vars)
}

// queuePacket encodes the variables as a uwsgi packet for Read to return.
func (c *transcodingConn) queuePacket(vars [][2]string) (err error) {
	c.headersRead = true
	c.raw = nil
	c.vars = nil
	c.next, err = uwsgi.AppendPacket(nil, c.modifier1, c.modifier2, func(yield func(string, string) bool) {
		for _, v := range vars {
			if v[0] != "SCGI" && !yield(v[0], v[1]) {
				return
			}
		}
	})
	return err
}

// readFastCGIRecord reads and processes one FastCGI record. Only one request per connection is served, because the
// response closes the connection.
func (c *transcodingConn) readFastCGIRecord() error {
	if err := c.fill(fastcgi.HeaderSize); err != nil {
		return err
	}

	header, err := fastcgi.ParseHeader([fastcgi.HeaderSize]byte(c.raw))
	if err != nil {
		return errWrongProtocol
	}

	if err := c.fill(fastcgi.HeaderSize + header.Length + header.Padding); err != nil {
		return err
	}

	content := c.raw[fastcgi.HeaderSize:][:header.Length]
	c.raw = nil
	switch header.Type {
	case fastcgi.BeginRequest:
		if !fastcgi.IsResponder(content) {
			return fastcgi.ErrRefused // in the authorizer role, a normal response would grant access
		}
		c.requestID = header.Request
	case fastcgi.AbortRequest:
		return io.EOF
	case fastcgi.Stdin:
		if c.headersRead {
			c.next = content
		}
	case fastcgi.Params:
		c.vars = append(c.vars, content...)
		if len(c.vars) > 2*uwsgi.MaxVars {
			return uwsgi.ErrTooLong
		}
		if len(content) == 0 && !c.headersRead {
			var vars [][2]string
			if err := fastcgi.ParsePairs(c.vars, func(name, value string) { vars = append(vars, [2]string{name, value}) }); err != nil {
				return err
			}
			return c.queuePacket(vars)
		}
	}
	return nil
}

// Write sends part of the response. It converts the HTTP status line to a CGI Status header, and frames the data as
// records for FastCGI.
func (c *transcodingConn) Write(p []byte) (int, error) {
	if !c.headersRead {
		return c.Conn.Write(p) // an error response for a client that speaks HTTP
	}

	const version = len("HTTP/1.1 ")
	out := p
	if !c.wroteStatus && len(p) > version && bytes.HasPrefix(p, []byte("HTTP/1.")) {
		out = append([]byte("Status: "), p[version:]...)
	}

	c.wroteStatus = true
	if c.protocol == ProtocolFastCGI {
		out = fastcgi.AppendStdout(nil, c.requestID, out)
	}

	if _, err := c.Conn.Write(out); err != nil {
		return 0, err
	}
	return len(p), nil
}

// endResponse sends the FastCGI records that complete the response, once. It does nothing for SCGI.
func (c *transcodingConn) endResponse() {
	if c.protocol == ProtocolFastCGI && c.headersRead && !c.ended {
		c.ended = true
		c.Conn.Write(fastcgi.AppendEnd(nil, c.requestID)) // closing the connection also ends the response
	}
}

// CloseWrite completes the response and half-closes the connection.
func (c *transcodingConn) CloseWrite() error {
	c.endResponse()
	if half, ok := c.Conn.(interface{ CloseWrite() error }); ok {
		return half.CloseWrite()
	}
	return errors.ErrUnsupported
}

// Close completes the response and closes the connection. For FastCGI it first drains the input: the final empty Stdin
// record may be unread, and closing with unread data would reset the connection and discard the response.
func (c *transcodingConn) Close() error {
	if c.protocol == ProtocolFastCGI && c.headersRead && c.CloseWrite() == nil {
		c.Conn.SetReadDeadline(time.Now().Add(lingerAtShutdown)) // fails only if the connection is already closed
		io.CopyN(io.Discard, c.Conn, 1<<20)                      // best effort
	}
	return c.Conn.Close()
}
