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
type Wire string

// The supported protocols. Each carries CGI-style variables followed by the request body.
const (
	WireUWSGI   Wire = "uwsgi"
	WireSCGI    Wire = "scgi"
	WireFastCGI Wire = "fastcgi"
)

// transcodingConn makes an SCGI or FastCGI connection look like a uwsgi protocol connection. Read returns a uwsgi
// packet followed by the body, and Write accepts an HTTP response.
type wired struct {
	net.Conn
	wire Wire

	raw  []byte // received bytes that are not a complete record yet
	next []byte // translated bytes that Read has not returned yet
	vars []byte // FastCGI params received so far

	request  uint16 // FastCGI request ID
	headed   bool   // all variables have been read; the rest is the body
	answered bool   // the status line has been written
	ended    bool

	modifier1, modifier2 uint8 // applied to every request, because SCGI and FastCGI have no modifiers
}

// errWrongProtocol is returned when the client does not speak the protocol of the listener.
var errNoWire = errors.New("gateway: client does not use the listener's protocol")

// Read returns the request as a uwsgi packet followed by the body. It can be called again after a read deadline has
// expired.
func (w *wired) Read(p []byte) (int, error) {
	for len(w.next) == 0 {
		if w.wire == WireSCGI && w.headed {
			return w.Conn.Read(p)
		}
		take := w.takeRecord
		if w.wire == WireSCGI {
			take = w.takeHead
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
func (w *wired) fill(n int) error {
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
const shortest = 16

// readSCGIHeader reads the headers of an SCGI request and queues them as a uwsgi packet.
func (w *wired) takeHead() error {
	if err := w.fill(shortest); err != nil {
		return err
	}
	digits, _, ok := bytes.Cut(w.raw[:shortest], []byte(":"))
	length, err := strconv.Atoi(string(digits))
	if !ok || err != nil || length < 0 || length > 2*uwsgi.MaxVars {
		return errNoWire
	}
	if err := w.fill(len(digits) + 1 + length + 1); err != nil {
		return err
	}
	var vars [][2]string
	if _, err := scgi.ParseRequest(w.raw, func(name, value string) { vars = append(vars, [2]string{name, value}) }); err != nil {
		return errNoWire
	}
	return w.pack(vars)
}

// queuePacket encodes the variables as a uwsgi packet for Read to return.
func (w *wired) pack(vars [][2]string) (err error) {
	w.headed, w.raw, w.vars = true, nil, nil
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
func (w *wired) takeRecord() error {
	if err := w.fill(fastcgi.HeadSize); err != nil {
		return err
	}
	head, err := fastcgi.ParseHead([fastcgi.HeadSize]byte(w.raw))
	if err != nil {
		return errNoWire
	}
	if err := w.fill(fastcgi.HeadSize + head.Length + head.Padding); err != nil {
		return err
	}
	content := w.raw[fastcgi.HeadSize:][:head.Length]
	w.raw = nil
	switch head.Kind {
	case fastcgi.BeginRequest:
		if !fastcgi.IsResponder(content) {
			return fastcgi.ErrRefused // in the authorizer role, a normal response would grant access
		}
		w.request = head.Request
	case fastcgi.AbortRequest:
		return io.EOF
	case fastcgi.Stdin:
		if w.headed {
			w.next = content
		}
	case fastcgi.Params:
		if w.vars = append(w.vars, content...); len(w.vars) > 2*uwsgi.MaxVars {
			return uwsgi.ErrTooLong
		}
		if len(content) == 0 && !w.headed {
			var vars [][2]string
			if err := fastcgi.ParsePairs(w.vars, func(name, value string) { vars = append(vars, [2]string{name, value}) }); err != nil {
				return err
			}
			return w.pack(vars)
		}
	}
	return nil
}

// Write sends part of the response. It converts the HTTP status line to a CGI Status header, and frames the data as
// records for FastCGI.
func (w *wired) Write(p []byte) (int, error) {
	if !w.headed {
		return w.Conn.Write(p) // an error response for a client that speaks HTTP
	}
	const version = len("HTTP/1.1 ")
	out := p
	if !w.answered && len(p) > version && bytes.HasPrefix(p, []byte("HTTP/1.")) {
		out = append([]byte("Status: "), p[version:]...)
	}
	w.answered = true
	if w.wire == WireFastCGI {
		out = fastcgi.AppendAnswer(nil, w.request, out)
	}
	if _, err := w.Conn.Write(out); err != nil {
		return 0, err
	}
	return len(p), nil
}

// endResponse sends the FastCGI records that complete the response, once. It does nothing for SCGI.
func (w *wired) end() {
	if w.wire == WireFastCGI && w.headed && !w.ended {
		w.ended = true
		w.Conn.Write(fastcgi.AppendEnd(nil, w.request)) //nolint:errcheck // closing the connection also ends the response
	}
}

// CloseWrite completes the response and half-closes the connection.
func (w *wired) CloseWrite() error {
	w.end()
	if half, ok := w.Conn.(interface{ CloseWrite() error }); ok {
		return half.CloseWrite()
	}
	return errors.ErrUnsupported
}

// Close completes the response and closes the connection. For FastCGI it first drains the input: the final empty Stdin
// record may be unread, and closing with unread data would reset the connection and discard the response.
func (w *wired) Close() error {
	if w.wire == WireFastCGI && w.headed && w.CloseWrite() == nil {
		w.Conn.SetReadDeadline(time.Now().Add(hurried)) //nolint:errcheck // fails only if the connection is already closed
		io.CopyN(io.Discard, w.Conn, 1<<20)             //nolint:errcheck // best effort
	}
	return w.Conn.Close()
}
