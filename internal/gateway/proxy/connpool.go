package proxy

import (
	"container/list"
	"slices"
	"sync"
	"time"
)

const (
	maxIdlePerUpstream = 128
	sweepInterval      = time.Second // time between two checks of the idle connections
)

// connPool holds the idle HTTP/1 connections to upstreams. No goroutine reads from an idle connection. Instead, the pool
// checks a connection before it is reused, and periodically to free its descriptor. It is safe for concurrent use.
type connPool struct {
	maxIdle     int // for all upstreams together; 0 means no limit
	idleTimeout time.Duration

	mu      sync.Mutex
	byAddr  map[string][]*pooledConn // oldest first
	all     list.List                // of *pooledConn, oldest first
	sweeper *time.Timer              // runs sweep; nil if no sweep is scheduled
	closed  bool                     // closeIdle was called, and no request has arrived since
}

// get returns the most recently used connection to addr that can carry another request, or nil.
func (p *connPool) get(addr string) *pooledConn {
	for {
		c := p.takeNewest(addr)
		if c == nil || p.usable(c) {
			return c
		}
		c.Close()
	}
}

func (p *connPool) takeNewest(addr string) *pooledConn {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.closed = false
	idle := p.byAddr[addr]
	if len(idle) == 0 {
		return nil
	}
	c := idle[len(idle)-1]
	p.remove(c)
	return c
}

func (p *connPool) usable(c *pooledConn) bool {
	return time.Since(c.idleSince) < p.idleTimeout && c.socketIsQuiet()
}

// put adds c to the pool. If the pool is full, it closes c or the connection that has been idle longest.
func (p *connPool) put(c *pooledConn) {
	if surplus := p.add(c); surplus != nil {
		surplus.Close() // without the lock, because closing a TLS connection can block
	}
}

func (p *connPool) add(c *pooledConn) (surplus *pooledConn) {
	c.idleSince = time.Now()
	p.mu.Lock()
	defer p.mu.Unlock()
	idle := p.byAddr[c.addr]
	if p.closed || len(idle) >= maxIdlePerUpstream {
		return c
	}
	p.byAddr[c.addr], c.element = append(idle, c), p.all.PushBack(c)
	if p.maxIdle > 0 && p.all.Len() > p.maxIdle {
		surplus = p.all.Front().Value.(*pooledConn)
		p.remove(surplus)
	}
	p.scheduleSweep()
	return surplus
}

// remove takes c out of the pool. The caller must hold p.mu.
func (p *connPool) remove(c *pooledConn) {
	p.all.Remove(c.element)
	idle := p.byAddr[c.addr]
	if len(idle) == 1 {
		delete(p.byAddr, c.addr) // addresses may come from requests
		return
	}
	i := slices.Index(idle, c)
	p.byAddr[c.addr] = slices.Delete(idle, i, i+1)
}

// scheduleSweep makes sure that sweep runs again if the pool is not empty. The caller must hold p.mu.
func (p *connPool) scheduleSweep() {
	if p.sweeper == nil && p.all.Len() > 0 {
		p.sweeper = time.AfterFunc(min(sweepInterval, p.idleTimeout), p.sweep)
	}
}

// sweep closes the connections that have expired or that the upstream has closed.
func (p *connPool) sweep() {
	p.mu.Lock()
	stale := p.removeFunc(func(c *pooledConn) bool { return !p.usable(c) })
	p.sweeper = nil
	p.scheduleSweep()
	p.mu.Unlock()
	for _, c := range stale {
		c.Close()
	}
}

// closeIdle closes all idle connections, and also those that become idle before the next call of get.
func (p *connPool) closeIdle() {
	p.mu.Lock()
	idle := p.removeFunc(func(*pooledConn) bool { return true })
	p.closed = true
	if p.sweeper != nil && p.sweeper.Stop() {
		p.sweeper = nil
	}
	p.mu.Unlock()
	for _, c := range idle {
		c.Close()
	}
}

// removeFunc removes and returns the connections for which match returns true. The caller must hold p.mu.
func (p *connPool) removeFunc(match func(*pooledConn) bool) (removed []*pooledConn) {
	for e := p.all.Front(); e != nil; {
		c := e.Value.(*pooledConn)
		if e = e.Next(); match(c) {
			p.remove(c)
			removed = append(removed, c)
		}
	}
	return removed
}
