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

// Wire is a protocol in which a web server passes on what its clients ask.
type Wire string

// They all say the same.
const (
	WireUWSGI   Wire = "uwsgi"
	WireSCGI    Wire = "scgi"
	WireFastCGI Wire = "fastcgi"
)

// wired is a connection to a web server that speaks SCGI or FastCGI. Who reads and writes it sees the uwsgi protocol: a packet
// and the body, then an answer in HTTP.
type wired struct {
	net.Conn
	wire Wire

	raw  []byte // what has come and is no whole record yet
	next []byte // to be read
	vars []byte // of FastCGI, as far as they are there

	request  uint16 // number of the request
	headed   bool   // the packet is there: what comes is the body
	answered bool   // the status is out
	ended    bool

	modifier1, modifier2 uint8 // of all requests: these protocols have none
}

// errNoWire says that the client speaks something else.
var errNoWire = errors.New("gateway: not what the address speaks")

// Read can be called again after a deadline has passed.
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

// fill reads until n bytes are there, and no more.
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

// shortest is less than any head of SCGI takes: it begins with CONTENT_LENGTH.
const shortest = 16

// takeHead reads the head of a request in SCGI.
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

// pack has the variables read as a packet.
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

// takeRecord reads a record of FastCGI. A second request on the connection is none: the answer to the first one ends it.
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
			return fastcgi.ErrRefused // an answer would be taken for leave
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

// Write sends a part of the answer, whose status line becomes that of a CGI script.
func (w *wired) Write(p []byte) (int, error) {
	if !w.headed {
		return w.Conn.Write(p) // to who speaks HTTP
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

// end says that the answer is complete.
func (w *wired) end() {
	if w.wire == WireFastCGI && w.headed && !w.ended {
		w.ended = true
		w.Conn.Write(fastcgi.AppendEnd(nil, w.request)) //nolint:errcheck // the end of the connection says it, too
	}
}

// CloseWrite is for who wants to go on reading.
func (w *wired) CloseWrite() error {
	w.end()
	if half, ok := w.Conn.(interface{ CloseWrite() error }); ok {
		return half.CloseWrite()
	}
	return errors.ErrUnsupported
}

// Close ends the answer and the connection. The end of a body in FastCGI is a record of its own that nobody may have read:
// with it unread the kernel would take the answer back.
func (w *wired) Close() error {
	if w.wire == WireFastCGI && w.headed && w.CloseWrite() == nil {
		w.Conn.SetReadDeadline(time.Now().Add(hurried)) //nolint:errcheck // then it is closed already
		io.CopyN(io.Discard, w.Conn, 1<<20)             //nolint:errcheck // the same
	}
	return w.Conn.Close()
}
