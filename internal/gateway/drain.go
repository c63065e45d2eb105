package gateway

import (
	"context"
	"net"
	"net/http"
	"time"
)

const (
	firstRequestTimeout = time.Second // at shutdown, time that a new connection gets to send its first request
	drainPollInterval   = 2 * time.Millisecond
	goAwayTimeout       = 100 * time.Millisecond
	keepAliveGrace      = 250 * time.Millisecond // at shutdown, time that a keep-alive connection gets to send one last request
	quietPolls          = 5                      // consecutive polls without a keep-alive connection that end that wait early

	abortedRequestTimeout = 15 * time.Second // max time to wait for aborted requests to return
)

// shutdown lets in-flight requests finish and aborts those that outlast the grace period. The listeners are already
// closed, and every client that connected before then gets a response. http.Server.Shutdown is not enough, because it
// drops a request that has been read but not yet started.
func (g *Gateway) shutdown(plain, secure *http.Server, abort context.CancelFunc) {
	g.shuttingDown.Store(true)
	if g.keepSockets.Load() { // only useful if a new binary will serve the client's next request
		g.retireKeepAlives()
	}
	plain.SetKeepAlivesEnabled(false) // closes idle connections
	secure.SetKeepAlivesEnabled(false)
	if !g.drain() {
		g.log.Warn("shutdown grace period expired; aborting in-flight requests", "connections", g.openConns.Load(), "grace", g.cfg.StopGrace)
		abort()
	}
	ctx, cancel := context.WithTimeout(context.Background(), goAwayTimeout)
	defer cancel()
	secure.Shutdown(ctx) // sends GOAWAY to HTTP/2 clients; all accepted streams have been served
	plain.Close()        // the error can only come from a listener, and those are closed
	secure.Close()
}

// awaitRequests waits until all connections are closed and all handlers have returned. An aborted handler may need time
// to finish its work, or may hang on a failed disk or file server, so the wait is limited to abortedRequestTimeout.
func (g *Gateway) awaitRequests() {
	done := make(chan struct{})
	go func() {
		defer close(done)
		g.conns.Wait()
		g.running.Wait()
	}()
	select {
	case <-done:
	case <-time.After(abortedRequestTimeout):
		g.log.Error("abandoning requests that did not stop at shutdown; check for a hung file system", "connections", g.openConns.Load())
	}
}

// retireKeepAlives waits briefly for keep-alive clients to send one more request, whose response carries "Connection:
// close". Closing an idle connection instead can race with a new request: the client cannot know whether it was
// processed, and most clients do not retry.
func (g *Gateway) retireKeepAlives() {
	start := time.Now()
	tick := time.NewTicker(drainPollInterval)
	defer tick.Stop()
	for quiet := 0; quiet < quietPolls && time.Since(start) < keepAliveGrace; <-tick.C {
		quiet++ // poll several times: a client that got its headers before shutdown is about to become idle
		if g.idleConns.Load()+g.activeConns.Load() > 0 {
			quiet = 0
		}
	}
}

// drain waits until all requests have completed. It returns false if the grace period expires first.
func (g *Gateway) drain() bool {
	start := time.Now()
	tick := time.NewTicker(drainPollInterval)
	defer tick.Stop()
	busy := func() bool { return g.activeConns.Load() > 0 || g.streams.Load() > 0 }
	for busy() || (g.newConns.Load() > 0 && time.Since(start) < firstRequestTimeout) {
		if time.Since(start) > g.cfg.StopGrace {
			return !busy()
		}
		<-tick.C
	}
	return true
}

// trackConnState is the http.Server.ConnState hook that maintains the connection counters. Calls for one connection
// never overlap.
func (g *Gateway) trackConnState(nc net.Conn, state http.ConnState) {
	c := nc.(*clientConn)
	g.updateSlot(c, state)
	was := c.state
	c.state = state
	switch state { // increment before decrementing, so that drain never sees a transient zero
	case http.StateNew:
		g.openConns.Add(1)
		g.newConns.Add(1)
		g.conns.Add(1)
		return // there is no previous state: StateNew is the zero value
	case http.StateActive:
		g.activeConns.Add(1)
	case http.StateIdle:
		g.idleConns.Add(1)
	}
	switch was {
	case http.StateIdle:
		g.idleConns.Add(-1)
	case http.StateNew:
		g.newConns.Add(-1)
	case http.StateActive:
		g.activeConns.Add(-1)
	}
	if state == http.StateClosed || state == http.StateHijacked {
		g.openConns.Add(-1)
		g.conns.Done()
	}
}
