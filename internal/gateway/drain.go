package gateway

import (
	"context"
	"net"
	"net/http"
	"time"
)

const (
	silence   = time.Second // how long a client that has connected may take to ask, once the gateway stops
	drainLook = 2 * time.Millisecond
	farewell  = 100 * time.Millisecond
	linger    = 250 * time.Millisecond // how long there is for a kept connection to bring the request whose answer ends it
	looks     = 5                      // looks without a kept connection that waits, until there is none

	endPatience = 15 * time.Second // for requests that were cut off
)

// stop lets requests finish, and cuts off those that take too long. The listeners are closed: who connected before that is
// answered. net/http's own Shutdown drops a request that it has read and not begun.
func (g *Gateway) stop(plain, secure *http.Server, cut context.CancelFunc) {
	g.leaving.Store(true)
	if g.kept.Load() { // else nobody is there for the next request anyway
		g.sayGoodbye()
	}
	plain.SetKeepAlivesEnabled(false) // closes what waits for a next request
	secure.SetKeepAlivesEnabled(false)
	if !g.drain() {
		g.log.Warn("requests cut off", "connections", g.open.Load(), "grace", g.cfg.StopGrace)
		cut()
	}
	ctx, cancel := context.WithTimeout(context.Background(), farewell)
	defer cancel()
	secure.Shutdown(ctx) // tells clients of HTTP/2 which of their requests count; they are all answered
	plain.Close()        // its error is that of a listener, and those are closed
	secure.Close()
}

// awaitRequests returns when nothing runs for any request. Of those that were cut off some bring to its end what they have begun,
// and one may wait for a disk or a server of files that is gone. The node does not wait with it.
func (g *Gateway) awaitRequests() {
	done := make(chan struct{})
	go func() {
		defer close(done)
		g.conns.Wait()
		g.running.Wait()
	}()
	select {
	case <-done:
	case <-time.After(endPatience):
		g.log.Error("requests that do not end are left behind: does a file system hang?", "connections", g.open.Load())
	}
}

// sayGoodbye has clients on kept connections hear with an answer that it was the last one there. Who has asked on a
// connection that is closed at that moment does not know whether he was heard, and most do not ask again.
func (g *Gateway) sayGoodbye() {
	began := time.Now()
	tick := time.NewTicker(drainLook)
	defer tick.Stop()
	for quiet := 0; quiet < looks && time.Since(began) < linger; <-tick.C {
		quiet++ // who had the head of his answer before is about to wait again
		if g.idle.Load()+g.busy.Load() > 0 {
			quiet = 0
		}
	}
}

// drain waits until every request is answered; false when that takes too long.
func (g *Gateway) drain() bool {
	began := time.Now()
	tick := time.NewTicker(drainLook)
	defer tick.Stop()
	for g.busy.Load() > 0 || g.fresh.Load() > 0 && time.Since(began) < silence {
		if time.Since(began) > g.cfg.StopGrace {
			return g.busy.Load() == 0
		}
		<-tick.C
	}
	return true
}

// count is told by net/http of every change of a connection, one after the other for each.
func (g *Gateway) count(nc net.Conn, state http.ConnState) {
	c := nc.(*conn)
	was := c.stage
	switch c.stage = state; state { // more first, then less: drain must not see nothing in between
	case http.StateNew:
		g.open.Add(1)
		g.fresh.Add(1)
		g.conns.Add(1)
		return // and New is what stage is from the start
	case http.StateActive:
		g.busy.Add(1)
	case http.StateIdle:
		g.idle.Add(1)
	}
	switch was {
	case http.StateIdle:
		g.idle.Add(-1)
	case http.StateNew:
		g.fresh.Add(-1)
	case http.StateActive:
		g.busy.Add(-1)
	}
	if state == http.StateClosed || state == http.StateHijacked {
		g.open.Add(-1)
		g.conns.Done()
	}
}
