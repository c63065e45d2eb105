package gateway

import (
	"net/http"
	"sync"
)

// requestTracker counts the requests in flight, and separates those that began before the last call of mark.
//
// An HTTP/2 request is in flight while its handler runs, which can outlast its stream and its connection. In the other
// protocols, a request is in flight while its connection is active, so a tunnel does not count.
// The zero value is ready, and is safe for concurrent use.
type requestTracker struct {
	mu         sync.Mutex
	generation uint64                       // number of calls of mark
	conns      map[*clientConn]connRequests // without zero values
}

// connRequests is the work in progress on one connection.
type connRequests struct {
	marked      int
	unmarked    int
	openStreams bool // an HTTP/2 stream is also open before its handler starts, and until its response is sent
}

// update changes the entry of c. It calls change with t.mu held.
func (t *requestTracker) update(c *clientConn, change func(connRequests) connRequests) {
	t.mu.Lock()
	defer t.mu.Unlock()

	r := change(t.conns[c])
	if r == (connRequests{}) {
		delete(t.conns, c)
		return
	}

	if t.conns == nil {
		t.conns = map[*clientConn]connRequests{}
	}
	t.conns[c] = r
}

// setState records that c has entered or left http.StateActive.
func (t *requestTracker) setState(c *clientConn, state http.ConnState) {
	t.update(c, func(r connRequests) connRequests {
		switch {
		case c.meter.http2.Load() != nil:
			r.openStreams = state == http.StateActive
			return r
		case state == http.StateActive:
			return connRequests{unmarked: 1}
		}
		return connRequests{}
	})
}

// beginStream records the start of an HTTP/2 handler, and returns the argument for endStream.
func (t *requestTracker) beginStream(c *clientConn) (generation uint64) {
	t.update(c, func(r connRequests) connRequests {
		generation = t.generation
		r.unmarked++
		return r
	})
	return generation
}

func (t *requestTracker) endStream(c *clientConn, generation uint64) {
	t.update(c, func(r connRequests) connRequests {
		if generation == t.generation {
			r.unmarked--
		} else {
			r.marked--
		}
		return r
	})
}

// mark marks all requests in flight.
func (t *requestTracker) mark() {
	t.mu.Lock()
	defer t.mu.Unlock()

	t.generation++
	for c, r := range t.conns {
		r.marked += r.unmarked
		r.unmarked = 0
		t.conns[c] = r
	}
}

// count returns the number of marked requests, and of all requests.
func (t *requestTracker) count() (marked, all int) {
	t.mu.Lock()
	defer t.mu.Unlock()

	for _, r := range t.conns {
		marked += r.marked
		all += max(r.marked+r.unmarked, 1) // an open stream without a handler is a request too
	}
	return marked, all
}

// busy reports whether a request is in flight.
func (t *requestTracker) busy(ignoreMarked bool) bool {
	t.mu.Lock()
	defer t.mu.Unlock()

	for _, r := range t.conns {
		onlyMarked := r.marked > 0 && r.unmarked == 0
		if !ignoreMarked || !onlyMarked {
			return true
		}
	}
	return false
}
