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
	protocol Protocol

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
func (w *transcodingConn) Read(p []byte) (int, error) {
	for len(w.next) == 0 {
		if w.protocol == ProtocolSCGI && w.headersRead {
			return w.Conn.Read(p)
		}
		take := w.readFastCGIRecord
		if w.protocol == ProtocolSCGI {
			take = w.readSCGIHeader
		}
		if err := take(); err != nil {
			return 0, err
		}
	}
	n := copy(p, w.next)
	w.next = w.next[n:]
	return n, nil
}

// fill reads until exactly n bytes are buffered.
func (w *transcodingConn) fill(n int) error {
	for len(w.raw) < n {
		have := len(w.raw)
		w.raw = slices.Grow(w.raw, n-have)
		m, err := w.Conn.Read(w.raw[have:n])
		w.raw = w.raw[:have+m]
		if err != nil {
			return err
		}
	}
	return nil
}

// minSCGIHeaderBytes is a lower bound on the size of SCGI request headers, which always start with CONTENT_LENGTH.
const minSCGIHeaderBytes = 16

// readSCGIHeader reads the headers of an SCGI request and queues them as a uwsgi packet.
func (w *transcodingConn) readSCGIHeader() error {
	if err := w.fill(minSCGIHeaderBytes); err != nil {
		return err
	}
	digits, _, ok := bytes.Cut(w.raw[:minSCGIHeaderBytes], []byte(":"))
	length, err := strconv.Atoi(string(digits))
	if !ok || err != nil || length < 0 || length > 2*uwsgi.MaxVars {
		return errWrongProtocol
	}
	if err := w.fill(len(digits) + 1 + length + 1); err != nil {
		return err
	}
	var vars [][2]string
	if _, err := scgi.ParseRequest(w.raw, func(name, value string) { vars = append(vars, [2]string{name, value}) }); err != nil {
		return errWrongProtocol
	}
	return w.queuePacket(vars)
}

// queuePacket encodes the variables as a uwsgi packet for Read to return.
func (w *transcodingConn) queuePacket(vars [][2]string) (err error) {
	w.headersRead = true
	w.raw = nil
	w.vars = nil
	w.next, err = uwsgi.AppendPacket(nil, w.modifier1, w.modifier2, func(yield func(string, string) bool) {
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
func (w *transcodingConn) readFastCGIRecord() error {
	if err := w.fill(fastcgi.HeaderSize); err != nil {
		return err
	}
	header, err := fastcgi.ParseHeader([fastcgi.HeaderSize]byte(w.raw))
	if err != nil {
		return errWrongProtocol
	}
	if err := w.fill(fastcgi.HeaderSize + header.Length + header.Padding); err != nil {
		return err
	}
	content := w.raw[fastcgi.HeaderSize:][:header.Length]
	w.raw = nil
	switch header.Type {
	case fastcgi.BeginRequest:
		if !fastcgi.IsResponder(content) {
			return fastcgi.ErrRefused // in the authorizer role, a normal response would grant access
		}
		w.requestID = header.Request
	case fastcgi.AbortRequest:
		return io.EOF
	case fastcgi.Stdin:
		if w.headersRead {
			w.next = content
		}
	case fastcgi.Params:
		w.vars = append(w.vars, content...)
		if len(w.vars) > 2*uwsgi.MaxVars {
			return uwsgi.ErrTooLong
		}
		if len(content) == 0 && !w.headersRead {
			var vars [][2]string
			if err := fastcgi.ParsePairs(w.vars, func(name, value string) { vars = append(vars, [2]string{name, value}) }); err != nil {
				return err
			}
			return w.queuePacket(vars)
		}
	}
	return nil
}

// Write sends part of the response. It converts the HTTP status line to a CGI Status header, and frames the data as
// records for FastCGI.
func (w *transcodingConn) Write(p []byte) (int, error) {
	if !w.headersRead {
		return w.Conn.Write(p) // an error response for a client that speaks HTTP
	}
	const version = len("HTTP/1.1 ")
	out := p
	if !w.wroteStatus && len(p) > version && bytes.HasPrefix(p, []byte("HTTP/1.")) {
		out = append([]byte("Status: "), p[version:]...)
	}
	w.wroteStatus = true
	if w.protocol == ProtocolFastCGI {
		out = fastcgi.AppendStdout(nil, w.requestID, out)
	}
	if _, err := w.Conn.Write(out); err != nil {
		return 0, err
	}
	return len(p), nil
}

// endResponse sends the FastCGI records that complete the response, once. It does nothing for SCGI.
func (w *transcodingConn) endResponse() {
	if w.protocol == ProtocolFastCGI && w.headersRead && !w.ended {
		w.ended = true
		w.Conn.Write(fastcgi.AppendEnd(nil, w.requestID)) // closing the connection also ends the response
	}
}

// CloseWrite completes the response and half-closes the connection.
func (w *transcodingConn) CloseWrite() error {
	w.endResponse()
	if half, ok := w.Conn.(interface{ CloseWrite() error }); ok {
		return half.CloseWrite()
	}
	return errors.ErrUnsupported
}

// Close completes the response and closes the connection. For FastCGI it first drains the input: the final empty Stdin
// record may be unread, and closing with unread data would reset the connection and discard the response.
func (w *transcodingConn) Close() error {
	if w.protocol == ProtocolFastCGI && w.headersRead && w.CloseWrite() == nil {
		w.Conn.SetReadDeadline(time.Now().Add(lingerAtShutdown)) // fails only if the connection is already closed
		io.CopyN(io.Discard, w.Conn, 1<<20)                      // best effort
	}
	return w.Conn.Close()
}
