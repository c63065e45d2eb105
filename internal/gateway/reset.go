package gateway

import (
	"net"
	"net/http"
	"sync/atomic"
)

// truncationGuard tracks an HTTP/1.0 response whose body ends when the connection closes. If the connection closed normally
// in the middle of such a body, the client would take the part for the whole, so the gateway resets it instead.
//
// A connection has at most one such response. Only isTruncated may be called concurrently with the other methods.
type truncationGuard struct {
	active bool // such a response has started

	// unfinished counts the handler until it returns without a panic, and each write until it succeeds.
	unfinished atomic.Int32
}

// noteResponse activates the guard if nothing but the end of the connection delimits the body of an HTTP/1.0 response.
func (g *truncationGuard) noteResponse(status int, header http.Header) {
	hasBody := status >= http.StatusOK && status != http.StatusNoContent && status != http.StatusNotModified
	if g.active || !hasBody || header.Get("Content-Length") != "" {
		return
	}

	g.active = true
	g.unfinished.Add(1)
}

// beginWrite records the start of a write to the client.
func (g *truncationGuard) beginWrite() {
	if g.active {
		g.unfinished.Add(1)
	}
}

// finish records the result of the handler or of a write.
func (g *truncationGuard) finish(err error) {
	if g.active && err == nil {
		g.unfinished.Add(-1)
	}
}

// isTruncated reports whether closing the connection now would truncate the response.
func (g *truncationGuard) isTruncated() bool { return g.unfinished.Load() > 0 }

// resetOnClose makes closing a TCP socket send a reset. A Unix socket has no equivalent.
func resetOnClose(socket net.Conn) {
	if tcp, ok := socket.(*net.TCPConn); ok {
		_ = tcp.SetLinger(0) // fails only if the socket is already closed
	}
}
