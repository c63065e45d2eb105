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
	markPollInterval    = 20 * time.Millisecond
	goAwayTimeout       = 100 * time.Millisecond
	keepAliveGrace      = 250 * time.Millisecond // at shutdown, time that a keep-alive connection gets to send one last request
	quietPolls          = 5                      // consecutive polls without a keep-alive connection that end that wait early

	abortedRequestTimeout = 15 * time.Second // max time to wait for aborted requests to return
)

// AwaitCurrentRequests marks the requests in flight, except tunnels, and waits for them for at most Config.StopGrace. The
// gateway serves normally meanwhile. A shutdown after [Gateway.KeepSockets] does not wait for these requests again.
// The wait ends early with the first error from canceled, which is polled.
func (g *Gateway) AwaitCurrentRequests(canceled func() error) error {
	g.inFlight.mark()
	marked, _ := g.inFlight.count()
	if marked > 0 {
		g.log.Info("waiting for in-flight requests", "requests", marked, "grace", g.cfg.StopGrace)
	}

	start := time.Now()
	for marked > 0 && time.Since(start) < g.cfg.StopGrace {
		time.Sleep(markPollInterval)
		if err := canceled(); err != nil {
			return err
		}
		marked, _ = g.inFlight.count()
	}
	return nil
}

// AbortedRequests returns how many requests the shutdown aborted, without tunnels. Call it after Run has returned.
func (g *Gateway) AbortedRequests() int { return g.aborted }

// shutdown lets in-flight requests finish and aborts those that outlast the grace period. The listeners are already
// closed, and every client that connected before then gets a response. http.Server.Shutdown is not enough, because it
// drops a request that has been read but not yet started.
func (g *Gateway) shutdown(plain, secure *http.Server, abort context.CancelFunc) {
	g.shuttingDown.Store(true)
	grace := g.cfg.StopGrace
	if g.keepSockets.Load() {
		grace = g.cfg.HandoffGrace
		g.retireKeepAlives() // only useful if a new binary will serve the client's next request
	}
	plain.SetKeepAlivesEnabled(false) // closes idle connections
	secure.SetKeepAlivesEnabled(false)

	g.aborted = g.drain(grace)
	g.drained.Store(true)
	if g.aborted > 0 {
		g.log.Warn("shutdown grace period expired; aborting in-flight requests", "requests", g.aborted, "grace", grace)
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
		if g.idleConns.Load() > 0 || g.busy() {
			quiet = 0
		}
	}
}

// busy reports whether the shutdown has a request to wait for. In an upgrade, the marked requests have already had their
// grace period. In any other shutdown, the marks are those of a canceled upgrade.
func (g *Gateway) busy() bool { return g.inFlight.busy(g.keepSockets.Load()) }

// drain waits until the gateway is no longer busy, or the grace period expires. It returns the number of remaining requests.
func (g *Gateway) drain(grace time.Duration) int {
	start := time.Now()
	tick := time.NewTicker(drainPollInterval)
	defer tick.Stop()
	for (g.newConns.Load() > 0 && time.Since(start) < firstRequestTimeout) || g.busy() {
		if time.Since(start) > grace {
			break
		}
		<-tick.C
	}

	marked, all := g.inFlight.count()
	if marked == 0 && time.Since(start) <= grace {
		return 0 // a stream that has only just arrived can finish within goAwayTimeout
	}
	return all
}

// trackConnState is the http.Server.ConnState hook that maintains the connection counters. Calls for one connection
// never overlap.
func (g *Gateway) trackConnState(nc net.Conn, state http.ConnState) {
	c := nc.(*clientConn)
	g.updateSlot(c, state)
	c.setHTTP2IdleDeadline(state, g.cfg.IdleTimeout)
	was := c.state
	c.state = state

	switch state { // increment before decrementing, so that drain never sees a transient zero
	case http.StateNew:
		g.openConns.Add(1)
		g.newConns.Add(1)
		g.conns.Add(1)
		return // there is no previous state: StateNew is the zero value
	case http.StateActive:
		g.inFlight.setState(c, state)
	case http.StateIdle:
		g.idleConns.Add(1)
	case http.StateClosed:
		g.inFlight.setState(c, state)
	}

	switch was {
	case http.StateIdle:
		g.idleConns.Add(-1)
	case http.StateNew:
		g.newConns.Add(-1)
	case http.StateActive:
		g.inFlight.setState(c, state)
	}

	if state == http.StateClosed || state == http.StateHijacked {
		g.openConns.Add(-1)
		g.conns.Done()
	}
}
