package gateway

import (
	"net/http"

	"github.com/cohortd/cohort/internal/gateway/spool"
)

// requestDescriptors is the number of file descriptors that a request may need besides its connection: one for the
// upstream or the file, and one for a buffered response. Each HTTP/2 stream counts.
const requestDescriptors = 2

// descriptorsFor returns the number of file descriptors to reserve for r. A body that may be spooled needs one of its own.
func descriptorsFor(r *http.Request) int {
	if r.ContentLength < 0 || r.ContentLength > spool.MaxInMemory {
		return requestDescriptors + 1
	}
	return requestDescriptors
}

// uncountedLines is the number of header lines that max-vars does not count: the request line, Host, Transfer-Encoding and Trailer.
const uncountedLines = 4

// updateSlot reports a change of state to the descriptor and memory budgets. A connection is idle until the headers of a request are
// complete, which includes the TLS handshake, and while it lingers in Close. A hijacked connection stays busy until it
// is closed.
func (g *Gateway) updateSlot(c *clientConn, state http.ConnState) {
	switch state {
	case http.StateNew: // called from the accept loop, so no further connection is accepted until there is room
		socket := c.Conn
		if c.tlsConn != nil {
			socket = c.tlsConn.NetConn() // a TLS close sends an alert, which may block
		}

		if t, ok := socket.(*transcodingConn); ok {
			socket = t.Conn // its Close writes the end of the response
		}

		c.memory = g.memory.Open(socket, c.socket.RemoteAddr())
		if proxied, ok := socket.(*proxyProtoConn); ok {
			proxied.memory = c.memory
		}

		c.maxHeaderBytes = g.cfg.MaxHeaderBytes
		c.http1.MaxLines = g.cfg.MaxVars + uncountedLines
		c.prefaceLeft = http2Preface
		c.slot = g.budget.Admit(socket, 1)
		if c.slot == nil {
			c.evicted.Store(true)
			socket.Close()
		}
	case http.StateActive:
		if !c.slot.SetBusy() {
			c.evicted.Store(true)
		}
	case http.StateIdle:
		c.slot.SetIdle()
		c.releaseHeaders()
		if c.http2.Load() == nil {
			c.holdHeaders(c.http1.EndRequest())
		}
	case http.StateHijacked:
		c.hijacked.Store(true)
	}
}
