package memnet

import (
	"io"
	"net"
	"net/netip"
	"os"
	"sync"
	"sync/atomic"
	"time"
)

// windowSize is the number of unread bytes that a connection buffers before writes block.
const windowSize = 256 << 10

// tcpConn is one end of a simulated TCP connection. It reads from in and writes to out, which is the peer's in.
type tcpConn struct {
	net           *Net
	host          *Host
	local, remote netip.AddrPort
	in, out       *byteStream
	once          sync.Once
}

// byteStream is one direction of a connection. It holds the segments in flight and the bytes that have arrived but are
// unread.
type byteStream struct {
	net      *Net
	from, to string
	dialed   direction // from the host that opened the connection

	forgotten atomic.Bool // see Net.Forget

	mu            sync.Mutex
	cond          sync.Cond
	inFlight      []segment // in send order, with nondecreasing due times
	ready         []byte
	readErr       error // returned to the reader after the last byte: io.EOF or a reset
	writeErr      error // returned to the writer
	closedErr     error // set when the reader closes its own end
	unread        int   // total bytes in inFlight and ready
	readDeadline  condDeadline
	writeDeadline condDeadline
}

type segment struct {
	due  time.Time
	data []byte
	end  error
}

func newPair(n *Net, a, b *Host, from, to netip.AddrPort) (near, far *tcpConn) {
	forward := newStream(n, a.name, b.name)
	back := newStream(n, b.name, a.name)
	forward.dialed = direction{a.name, b.name}
	back.dialed = direction{a.name, b.name}
	near = &tcpConn{net: n, host: a, local: from, remote: to, in: back, out: forward}
	far = &tcpConn{net: n, host: b, local: to, remote: from, in: forward, out: back}
	return near, far
}

func newStream(n *Net, from, to string) *byteStream {
	s := &byteStream{net: n, from: from, to: to}
	s.cond.L = &s.mu
	return s
}

func (c *tcpConn) Read(b []byte) (int, error)  { return c.in.read(b) }
func (c *tcpConn) Write(b []byte) (int, error) { return c.out.write(b) }
func (c *tcpConn) LocalAddr() net.Addr         { return net.TCPAddrFromAddrPort(c.local) }
func (c *tcpConn) RemoteAddr() net.Addr        { return net.TCPAddrFromAddrPort(c.remote) }

// Close sends EOF after the data already written. The peer receives both once no partition blocks them.
func (c *tcpConn) Close() error {
	return c.shut(io.EOF, net.ErrClosed)
}

// reset aborts the connection, as the kernel does when a process is killed.
func (c *tcpConn) reset() {
	_ = c.shut(errReset, errDown)
}

func (c *tcpConn) shut(remoteErr, localErr error) error {
	err := net.ErrClosed
	c.once.Do(func() {
		err = nil
		c.out.send(segment{end: remoteErr}, localErr)
		c.in.closeRead(localErr)
		c.net.mu.Lock()
		delete(c.net.conns, c)
		c.net.mu.Unlock()
	})
	return err
}

func (c *tcpConn) SetDeadline(t time.Time) error {
	_ = c.SetReadDeadline(t)
	return c.SetWriteDeadline(t)
}

func (c *tcpConn) SetReadDeadline(t time.Time) error {
	c.in.mu.Lock()
	defer c.in.mu.Unlock()
	c.in.readDeadline.set(t, &c.in.cond)
	return nil
}

func (c *tcpConn) SetWriteDeadline(t time.Time) error {
	c.out.mu.Lock()
	defer c.out.mu.Unlock()
	c.out.writeDeadline.set(t, &c.out.cond)
	return nil
}

func (s *byteStream) read(b []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for {
		switch {
		case s.closedErr != nil:
			return 0, opError("read", s.closedErr)
		case s.readDeadline.passed():
			return 0, opError("read", os.ErrDeadlineExceeded)
		case len(b) == 0:
			return 0, nil
		case len(s.ready) > 0:
			n := copy(b, s.ready)
			s.ready = s.ready[n:]
			s.unread -= n
			s.cond.Broadcast()
			return n, nil
		case s.readErr == io.EOF:
			return 0, io.EOF
		case s.readErr != nil:
			return 0, opError("read", s.readErr)
		}
		s.cond.Wait()
	}
}

func (s *byteStream) write(b []byte) (int, error) {
	sent := 0
	for {
		n, err := s.writeSome(b[sent:])
		sent += n
		if err != nil || sent == len(b) {
			return sent, err
		}
	}
}

// writeSome blocks until the window has space and then sends as much of b as fits.
func (s *byteStream) writeSome(b []byte) (int, error) {
	s.mu.Lock()
	for {
		var err error
		switch {
		case s.writeErr != nil:
			err = s.writeErr
		case s.writeDeadline.passed():
			err = os.ErrDeadlineExceeded
		}
		if err != nil {
			s.mu.Unlock()
			return 0, opError("write", err)
		}

		if s.unread < windowSize {
			break
		}
		s.cond.Wait()
	}

	n := min(len(b), windowSize-s.unread)
	s.mu.Unlock()
	s.send(segment{data: append([]byte(nil), b[:n]...)}, nil)
	return n, nil
}

// send queues a segment for delivery. If broken is not nil, later writes return it.
func (s *byteStream) send(g segment, broken error) {
	wait := s.net.latency()
	transmission := s.net.transmissionTime(s.to, len(g.data))
	s.mu.Lock()
	if s.writeErr != nil {
		s.mu.Unlock()
		return
	}

	g.due = time.Now().Add(wait)
	if k := len(s.inFlight); k > 0 && s.inFlight[k-1].due.After(g.due) {
		g.due = s.inFlight[k-1].due
	}
	g.due = g.due.Add(transmission)

	s.inFlight = append(s.inFlight, g)
	s.unread += len(g.data)
	s.writeErr = broken
	s.cond.Broadcast()
	wait = time.Until(g.due)
	s.mu.Unlock()
	if wait > 0 {
		time.AfterFunc(wait, s.deliver)
		return
	}
	s.deliver()
}

// deliver passes the segments that are due to the reader, unless a partition blocks them.
func (s *byteStream) deliver() {
	if s.forgotten.Load() {
		return
	}
	if !s.net.reachable(s.from, s.to) || s.net.dropsTCP(s.dialed) {
		return // Heal calls deliver again
	}

	now := time.Now()
	s.mu.Lock()
	defer s.mu.Unlock()
	for len(s.inFlight) > 0 && !s.inFlight[0].due.After(now) {
		g := s.inFlight[0]
		s.inFlight = s.inFlight[1:]
		if s.closedErr != nil { // data sent to a closed end causes a reset
			if s.writeErr == nil && s.net.reachable(s.to, s.from) {
				s.writeErr = errReset
			}
			continue
		}

		s.ready = append(s.ready, g.data...)
		if g.end != nil {
			s.readErr = g.end
			if g.end != io.EOF { // a reset arrives in order but discards the unread bytes
				s.ready = nil
			}
		}
	}
	s.cond.Broadcast()
}

// closeRead closes the reading end of the stream and wakes both the reader and the writer.
func (s *byteStream) closeRead(err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.closedErr = err
	s.ready = nil
	s.unread = 0
	if s.writeErr == nil && !s.forgotten.Load() && s.net.reachable(s.to, s.from) { // during a partition the reset does not reach the writer
		s.writeErr = errReset
	}
	s.readDeadline.stop()
	s.cond.Broadcast()
}

func opError(op string, err error) error { return &net.OpError{Op: op, Net: "tcp", Err: err} }

// condDeadline wakes the waiters of a sync.Cond when a deadline passes. It is guarded by its owner's mutex.
type condDeadline struct {
	at    time.Time
	timer *time.Timer
}

func (d *condDeadline) set(t time.Time, cond *sync.Cond) {
	d.stop()
	d.at = t
	if !t.IsZero() {
		d.timer = time.AfterFunc(time.Until(t), func() {
			cond.L.Lock()
			defer cond.L.Unlock()
			cond.Broadcast()
		})
	}
	cond.Broadcast()
}

func (d *condDeadline) stop() {
	if d.timer != nil {
		d.timer.Stop()
		d.timer = nil
	}
}

func (d *condDeadline) passed() bool { return !d.at.IsZero() && !time.Now().Before(d.at) }

// tcpListener is a simulated listening TCP socket.
type tcpListener struct {
	host   *Host
	addr   netip.AddrPort // the IP is unspecified for a wildcard listener
	mu     sync.Mutex
	cond   sync.Cond
	queue  []*tcpConn
	closed bool
}

// backlog is the length of the accept queue. Further connections are refused.
const backlog = 1024

func (l *tcpListener) push(c *tcpConn) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.closed || len(l.queue) >= backlog {
		return false
	}
	l.queue = append(l.queue, c)
	l.cond.Broadcast()
	return true
}

func (l *tcpListener) Accept() (net.Conn, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for len(l.queue) == 0 && !l.closed {
		l.cond.Wait()
	}
	if l.closed {
		return nil, opError("accept", net.ErrClosed)
	}
	c := l.queue[0]
	l.queue = l.queue[1:]
	return c, nil
}

func (l *tcpListener) Addr() net.Addr { return net.TCPAddrFromAddrPort(l.addr) }

func (l *tcpListener) Close() error {
	l.host.net.mu.Lock()
	if l.host.tcp[l.addr.Port()] == l {
		delete(l.host.tcp, l.addr.Port())
	}
	l.host.net.mu.Unlock()
	return l.shut()
}

func (l *tcpListener) shut() error {
	l.mu.Lock()
	if l.closed {
		l.mu.Unlock()
		return net.ErrClosed
	}

	l.closed = true
	queue := l.queue
	l.queue = nil
	l.cond.Broadcast()
	l.mu.Unlock()
	for _, c := range queue {
		c.reset()
	}
	return nil
}
