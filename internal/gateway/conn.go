package gateway

import (
	"bytes"
	"crypto/tls"
	"errors"
	"io"
	"io/fs"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cohortd/cohort/internal/gateway/httpmsg"
	"github.com/cohortd/cohort/internal/gateway/spool"
	"github.com/cohortd/cohort/router"
)

// conn is a client's connection. It exists to put the text behind the status that a rule asks for, which
// net/http does not let one choose: break:403 Not Today.
//
// On one connection net/http serves one request after the other, so conn needs no lock: the handler sets the
// phrase before it writes the head, and the head goes out before the next request begins.
type conn struct {
	net.Conn                      // of TLS, where the address is encrypted
	listen   *Listen              // where it came in
	leaving  *atomic.Bool         // each answer is the last one
	received *atomic.Uint64       // bytes of bodies
	secure   *tls.Conn            // nil: in the clear
	shaken   *tls.ConnectionState // nil: not yet, or never
	packet   *packet              // nil: the client speaks HTTP
	timeout  time.Duration        // for the client to take some bytes
	until    time.Time            // the deadline for writing
	fixed    bool                 // a handler has set it
	phrase   string               // for the next status line; "" leaves it
	out      writer
	body     spool.Body
	last     atomic.Bool // no request can follow: a body was not read to its end
	lined    atomic.Bool // the head that comes has a line; until then all of it is the request line

	patience patience

	stage http.ConnState // only count touches it

	held *[]byte // the beginning of an answer that is to leave in one piece
	hold int     // bytes that are still to come before it does
}

// heads are what answers are held in.
var heads = sync.Pool{New: func() any { b := make([]byte, 0, 16<<10); return &b }}

// begin makes c ready for a request, and gives what its answer is written to.
func (c *conn) begin(w http.ResponseWriter, r *http.Request) http.ResponseWriter {
	c.phrase = ""
	c.lined.Store(false)
	c.body = spool.Body{}
	c.out = writer{ResponseWriter: w, conn: c}
	if r.Body != nil && r.Body != http.NoBody {
		asks := strings.EqualFold(r.Header.Get("Expect"), "100-continue")
		c.body = spool.Body{ReadCloser: r.Body, Control: http.NewResponseController(w), Timeout: c.timeout, Received: c.received, ExpectContinue: asks}
		r.Body = &c.body
		c.SetReadDeadline(time.Now().Add(c.timeout)) // net/http reads what the handler leaves of it
	}
	return &c.out
}

// end is told that the handler has returned.
func (c *conn) end(r *http.Request) {
	c.body.Finish()
	if r.Body == &c.body && c.body.Unread() {
		c.last.Store(true)
	}
}

// Close gives a client that is still sending time to read the answer. What it sends would otherwise
// destroy that.
func (c *conn) Close() error {
	if c.last.Load() && c.CloseWrite() == nil {
		c.linger()
	}
	return c.Conn.Close()
}

const (
	lingering = 5 * time.Second        // for a client that goes on sending
	pausing   = time.Second            // for one that does not
	hurried   = 500 * time.Millisecond // for any when the gateway stops
)

// linger takes what still comes, until the client closes or its time is over.
func (c *conn) linger() {
	buf := make([]byte, 4<<10)
	for began := time.Now(); ; {
		most := lingering
		if c.leaving.Load() {
			most = hurried
		}
		left := most - time.Since(began)
		if left <= 0 {
			return
		}
		c.Conn.SetReadDeadline(time.Now().Add(min(left, pausing)))
		if _, err := c.Conn.Read(buf); err != nil {
			return
		}
	}
}

// shake begins TLS. net/http, which reads, has set how long the client may take.
func (c *conn) shake() error {
	c.Conn.SetWriteDeadline(time.Now().Add(beforeRequest))
	err := c.secure.Handshake()
	if plain, ok := errors.AsType[tls.RecordHeaderError](err); ok && plain.Conn != nil && isText(plain.RecordHeader[:]) {
		io.WriteString(plain.Conn, badRequest+"This address speaks https\n")
	}
	if err != nil {
		return io.EOF // net/http would answer anything else
	}
	c.Conn.SetWriteDeadline(time.Time{})
	state := c.secure.ConnectionState()
	c.shaken = &state
	return nil
}

// badRequest begins an answer to what is no request at all.
const badRequest = "HTTP/1.0 400 Bad Request\r\nContent-Type: text/plain\r\nConnection: close\r\n\r\n"

// isText says that bytes are rather a request line than the beginning of TLS, or of a packet.
func isText(p []byte) bool {
	for _, b := range p {
		if b < ' ' || b > '~' {
			return false
		}
	}
	return true
}

// Read looks for the end of the first line, to tell 414 from 431.
func (c *conn) Read(p []byte) (int, error) {
	if c.last.Load() {
		return 0, io.EOF // what comes is no request
	}
	if c.secure != nil && c.shaken == nil {
		if err := c.shake(); err != nil {
			return 0, err
		}
	}
	n, err := c.readRequest(p)
	if !c.lined.Load() && bytes.IndexByte(p[:n], '\n') >= 0 {
		c.lined.Store(true)
	}
	return n, err
}

// readRequest reads HTTP, whatever the client speaks.
func (c *conn) readRequest(p []byte) (int, error) {
	if c.packet == nil || c.packet.passed {
		return c.read(p)
	}
	return c.readPacket(p)
}

// send gives bytes to the client, which must take some of them before long.
func (c *conn) send(p []byte) (int, error) {
	c.extend()
	return c.Conn.Write(p)
}

// extend moves the deadline for writing, not oftener than it matters.
func (c *conn) extend() {
	now := time.Now()
	if !c.fixed && c.until.Sub(now) < c.timeout*3/4 {
		c.until = now.Add(c.timeout)
		c.Conn.SetWriteDeadline(c.until) // a connection without deadlines waits for ever
	}
}

// SetWriteDeadline is for handlers, and for net/http, which takes the deadline away after each answer.
func (c *conn) SetWriteDeadline(t time.Time) error {
	c.until, c.fixed = t, !t.IsZero()
	return c.Conn.SetWriteDeadline(t)
}

// beforeRequest is how long what comes before the first request may take to write.
const beforeRequest = 5 * time.Second

// Write exchanges the phrase in the status line that p begins with, if one is to be exchanged.
func (c *conn) Write(p []byte) (int, error) {
	if c.hold > 0 {
		return c.gather(p)
	}
	if !c.lined.Load() && bytes.HasPrefix(p, []byte(tooLarge)) {
		c.phrase = ""
		if _, err := c.send(bytes.Replace(p, []byte(tooLarge), []byte("HTTP/1.1 414 Request-URI Too Long"), 1)); err != nil {
			return 0, err
		}
		return len(p), nil
	}
	return c.write(p)
}

// tooLarge is how net/http begins its answer to a head that is too long.
const tooLarge = "HTTP/1.1 431 Request Header Fields Too Large"

// gather holds the beginning of an answer back until the rest of it is there. net/http would send a head and
// a body that do not fit into its 4 KiB in two pieces, at twice the cost.
func (c *conn) gather(p []byte) (int, error) {
	if c.held == nil {
		end := bytes.Index(p, []byte("\r\n\r\n"))
		c.hold += end + 4 // so far it counted the body only
		if end < 0 || len(p) >= c.hold {
			c.hold = 0
			return c.write(p)
		}
		c.held = heads.Get().(*[]byte)
	}
	*c.held = append(*c.held, p...)
	if c.hold -= len(p); c.hold > 0 {
		return len(p), nil
	}
	_, err := c.write(*c.held)
	c.release()
	if err != nil {
		return 0, err
	}
	return len(p), nil
}

// release gives up what is held.
func (c *conn) release() {
	c.hold = 0
	if c.held != nil {
		*c.held = (*c.held)[:0]
		heads.Put(c.held)
		c.held = nil
	}
}

func (c *conn) write(p []byte) (int, error) {
	if c.phrase == "" || !bytes.HasPrefix(p, []byte("HTTP/1.")) {
		return c.send(p)
	}
	const upToStatus = len("HTTP/1.1 200")
	end := bytes.Index(p, []byte("\r\n"))
	if end < upToStatus {
		return c.send(p)
	}
	if bytes.Equal(p[9:upToStatus], []byte("100")) { // 100 Continue; the answer is still to come
		return c.send(p)
	}
	c.extend()
	line := append(append(append([]byte{}, p[:upToStatus]...), ' '), c.phrase...)
	c.phrase = ""
	buffers := net.Buffers{line, p[end:]}
	n, err := buffers.WriteTo(c.Conn)
	if err != nil {
		return 0, err
	}
	return int(n) - len(line) + end, nil
}

// ReadFrom lets net/http send files without reading them. The head has gone out before. It sends them in
// parts, of which the client must take each before long. Anything else is written piece by piece: it may be long
// in coming, and the client has its time only then.
func (c *conn) ReadFrom(src io.Reader) (int64, error) {
	l, ok := src.(*io.LimitedReader)
	if !ok {
		l = &io.LimitedReader{R: src, N: 1<<63 - 1}
	}
	if _, direct := c.Conn.(io.ReaderFrom); !direct || !isFile(l.R) {
		return io.Copy(struct{ io.Writer }{c}, l)
	}
	var sent int64
	for l.N > 0 {
		c.extend()
		part := &io.LimitedReader{R: l.R, N: min(l.N, filePart)} // sendfile wants the file itself
		n, err := io.Copy(c.Conn, part)
		sent, l.N = sent+n, l.N-n
		if err != nil || part.N > 0 {
			return sent, err
		}
	}
	return sent, nil
}

// filePart is how much of a file is sent under one deadline.
const filePart = 64 << 10

// isFile says that src is a file that never lets its reader wait, unlike a pipe.
func isFile(src io.Reader) bool {
	file, ok := src.(fs.File) // not *os.File, which io.Copy wraps
	if !ok {
		return false
	}
	info, err := file.Stat()
	return err == nil && info.Mode().IsRegular()
}

// CloseWrite lets net/http end a connection such that the client still reads the answer. It does so where the client may
// still be sending, which Close must know.
func (c *conn) CloseWrite() error {
	c.last.Store(true)
	if half, ok := c.Conn.(interface{ CloseWrite() error }); ok {
		return half.CloseWrite()
	}
	return errors.ErrUnsupported
}

// wrapper makes a conn of each connection.
type wrapper struct {
	net.Listener
	listen   *Listen
	tls      *tls.Config    // nil: in the clear
	timeout  time.Duration  // of conn
	meet     time.Duration  // how long the server in front may take to say whose a connection is; 0: nobody says it
	leaving  *atomic.Bool   // of the gateway
	received *atomic.Uint64 // bytes of bodies on this address

	modifier1, modifier2 uint8 // of Config
}

func (l wrapper) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	if l.meet > 0 && l.listen.Front == "" {
		c = &introduced{Conn: c, patience: l.meet}
	}
	if l.listen.Front == WireSCGI || l.listen.Front == WireFastCGI {
		c = &wired{Conn: c, wire: l.listen.Front, modifier1: l.modifier1, modifier2: l.modifier2}
	}
	if l.tls == nil {
		plain := &conn{Conn: c, listen: l.listen, timeout: l.timeout, leaving: l.leaving, received: l.received}
		if l.listen.Front != "" {
			plain.packet = new(packet)
		}
		return plain, nil
	}
	secure := tls.Server(c, l.tls)
	return &conn{Conn: secure, listen: l.listen, timeout: l.timeout, secure: secure, leaving: l.leaving, received: l.received}, nil
}

// writer is net/http's ResponseWriter, with a phrase. There is one in each conn, used again and again.
type writer struct {
	http.ResponseWriter
	conn *conn
}

// WriteHeader tells the client when this is the last answer on the connection, as far as that is known.
func (w *writer) WriteHeader(status int) {
	if status < http.StatusOK && w.conn.packet != nil {
		return // a web server in front would take it for the answer
	}
	if status >= http.StatusOK && (w.conn.body.Unread() || w.conn.leaving.Load()) {
		w.Header()["Connection"] = httpmsg.ConnectionClose
	}
	if status == http.StatusRequestHeaderFieldsTooLarge {
		w.conn.lined.Store(true) // it is ours, and not what net/http says of a long line
	}
	w.ResponseWriter.WriteHeader(status)
}

// SetPhrase says what stands behind the status of this answer. What would end the line is taken out.
func (w *writer) SetPhrase(phrase string) {
	w.conn.phrase = router.OneLine(phrase)
}

// Told is what the server in front has said, if it speaks the uwsgi protocol.
func (w *writer) Told() *router.Told {
	if w.conn.packet == nil {
		return nil
	}
	return &w.conn.packet.told
}

// Whole says that a body of n bytes follows the head, in one piece with it.
func (w *writer) Whole(n int) {
	w.conn.release()
	w.conn.hold = n
}

// Unwrap is for http.ResponseController.
func (w *writer) Unwrap() http.ResponseWriter { return w.ResponseWriter }

// WriteString saves a copy of the text.
func (w *writer) WriteString(text string) (int, error) { return io.WriteString(w.ResponseWriter, text) }

// ReadFrom lets net/http send files without reading them.
func (w *writer) ReadFrom(src io.Reader) (int64, error) { return io.Copy(w.ResponseWriter, src) }
