package cluster

import (
	"container/list"
	"net"
	"sync"
)

// connSet tracks all TCP connections of a node, so that shutdown can close them.
type connSet struct {
	mu     sync.Mutex
	closed bool
	conns  map[*trackedConn]struct{}
}

// trackedConn is a connection in a connSet. It can replay a first byte that was already read.
type trackedConn struct {
	net.Conn
	set   *connSet
	first []byte // used only by the reading goroutine
}

// add tracks c and makes its next read return first. If the set is closed, it closes c and returns nil.
func (s *connSet) add(c net.Conn, first []byte) net.Conn {
	h := &trackedConn{Conn: c, set: s, first: first}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		c.Close()
		return nil
	}
	if s.conns == nil {
		s.conns = map[*trackedConn]struct{}{}
	}
	s.conns[h] = struct{}{}
	return h
}

// close closes all tracked connections and any that are added later.
func (s *connSet) close() {
	s.mu.Lock()
	s.closed = true
	conns := s.conns
	s.conns = nil
	s.mu.Unlock()
	for c := range conns {
		c.Conn.Close()
	}
}

func (c *trackedConn) Read(b []byte) (int, error) {
	if len(c.first) > 0 && len(b) > 0 {
		n := copy(b, c.first)
		c.first = c.first[n:]
		return n, nil
	}
	return c.Conn.Read(b)
}

func (c *trackedConn) Close() error {
	c.set.mu.Lock()
	delete(c.set.conns, c)
	c.set.mu.Unlock()
	return c.Conn.Close()
}

// pendingHandshakes limits the number of connections that have not completed the handshake. At the limit it closes the
// oldest one, which is unlikely to be a real peer because peers finish within milliseconds.
type pendingHandshakes struct {
	mu    sync.Mutex
	limit int
	order list.List // of net.Conn, oldest first
}

// add registers a connection and reports whether the oldest one was evicted for it.
func (w *pendingHandshakes) add(c net.Conn) (elem *list.Element, evicted bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.order.Len() >= w.limit {
		oldest := w.order.Front()
		w.order.Remove(oldest)
		oldest.Value.(net.Conn).Close()
		evicted = true
	}
	return w.order.PushBack(c), evicted
}

func (w *pendingHandshakes) remove(elem *list.Element) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.order.Remove(elem) // a no-op if the connection was evicted
}

func (w *pendingHandshakes) len() int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.order.Len()
}
