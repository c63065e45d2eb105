package gateway

import (
	"net/http"
	"sync"
)

// requestTracker counts the requests in flight, and separates those that began before the last call of mark.
//
// An HTTP/2 request is in flight while its handler runs, which can outlast its stream and its connection, and then
// until the client has received the response; see [clientConn.isDelivering]. In the other protocols, a request is in
// flight while its connection is active, so a tunnel does not count.
// The zero value is ready, and is safe for concurrent use.
type requestTracker struct {
	mu         sync.Mutex
	generation uint64                       // number of calls of mark
	conns      map[*clientConn]connRequests // only those with work in progress
}

// connRequests is the work in progress on one connection.
type connRequests struct {
	marked      int
	unmarked    int
	openStreams bool // an HTTP/2 stream is also open before its handler starts, and until its response is sent
	delivering  bool // the client may not have received an HTTP/2 response whose handler has returned; see checkDeliveries
	allMarked   bool // no request has begun since the last call of mark
}

func (r connRequests) handlers() int { return r.marked + r.unmarked }

func (r connRequests) idle() bool { return r.handlers() == 0 && !r.openStreams && !r.delivering }

// update changes the entry of c. It calls change with t.mu held.
func (t *requestTracker) update(c *clientConn, change func(connRequests) connRequests) {
	t.mu.Lock()
	defer t.mu.Unlock()

	r := change(t.conns[c])
	if r.idle() {
		delete(t.conns, c)
		return
	}

	if t.conns == nil {
		t.conns = map[*clientConn]connRequests{}
	}
	t.conns[c] = r
}

// setState records that c has entered or left http.StateActive, or has been closed.
func (t *requestTracker) setState(c *clientConn, state http.ConnState) {
	t.update(c, func(r connRequests) connRequests {
		switch {
		case c.meter.http2.Load() != nil:
			r.openStreams = state == http.StateActive
			r.delivering = state != http.StateClosed
			r.allMarked = r.allMarked && !r.openStreams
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
		r.allMarked = false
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
		r.delivering = r.delivering || r.openStreams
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
		r.allMarked = true
		t.conns[c] = r
	}
}

// checkDeliveries removes the responses that their clients have received, for which there is no event. t.mu must be held.
func (t *requestTracker) checkDeliveries() {
	for c, r := range t.conns {
		r.delivering = r.delivering && c.isDelivering(r.handlers())
		if r.idle() {
			delete(t.conns, c)
		} else {
			t.conns[c] = r
		}
	}
}

// count returns the number of marked requests, and of all requests.
func (t *requestTracker) count() (marked, all int) {
	t.mu.Lock()
	defer t.mu.Unlock()

	t.checkDeliveries()
	for _, r := range t.conns {
		requests := r.handlers()
		if r.delivering || requests == 0 {
			requests++ // the streams without a handler count as one request
		}

		all += requests
		if r.allMarked {
			marked += requests
		} else {
			marked += r.marked
		}
	}
	return marked, all
}

// busy reports whether a request is in flight.
func (t *requestTracker) busy(ignoreMarked bool) bool {
	t.mu.Lock()
	defer t.mu.Unlock()

	t.checkDeliveries()
	for _, r := range t.conns {
		onlyMarked := r.allMarked || (r.marked > 0 && r.unmarked == 0 && !r.delivering)
		if !ignoreMarked || !onlyMarked {
			return true
		}
	}
	return false
}
