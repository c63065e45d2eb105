// Package apigate gives the cache operations and limit checks on the admin socket a definite outcome during a reload.
//
// The socket is served from before the Raft groups start until after they stop. Without the gate, a write that arrives
// near a reload fails with an unknown outcome, and the client can neither repeat it nor rely on it.
package apigate

import (
	"context"
	"sync"
	"time"

	"github.com/cohortd/cohort/api"
)

// drainTimeout limits how long operations in flight delay a reload. They take longer only without a quorum.
const drainTimeout = time.Second

var errReloading = &api.Error{Kind: api.NotReady, Message: "the node is reloading; nothing was applied, so retry shortly"}

// Gate is an [api.Node] that holds or refuses cache operations and limit checks during a reload.
type Gate struct {
	api.Node
	reloading func() bool
	opened    chan struct{}
	open      func()
	drained   chan struct{} // closed when the last operation leaves a closed gate

	mu       sync.Mutex
	closed   bool
	inFlight int
}

// New returns a gate in front of n. reloading reports whether the node is stopping for a reload or an upgrade. If
// resumed is true, operations wait until Run is called. On a cold start they do not, because start hooks run earlier.
func New(n api.Node, resumed bool, reloading func() bool) *Gate {
	g := &Gate{Node: n, reloading: reloading, opened: make(chan struct{}), drained: make(chan struct{})}
	g.open = sync.OnceFunc(func() { close(g.opened) })
	if !resumed {
		g.open()
	}
	return g
}

// Run opens the gate. If ctx is done because of a reload, it closes the gate and waits for the operations in flight. In
// a shutdown the gate stays open for the daemons and hooks that stop later.
func (g *Gate) Run(ctx context.Context, ready func()) error {
	g.open()
	ready()
	<-ctx.Done()
	if !g.reloading() {
		return nil
	}
	g.mu.Lock()
	g.closed = true
	busy := g.inFlight > 0
	g.mu.Unlock()
	if busy {
		select {
		case <-g.drained:
		case <-time.After(drainTimeout):
		}
	}
	return nil
}

func (g *Gate) enter(ctx context.Context) error {
	select {
	case <-g.opened:
	case <-ctx.Done():
		return errReloading
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.closed {
		return errReloading
	}
	g.inFlight++
	return nil
}

func (g *Gate) leave() {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.inFlight--; g.closed && g.inFlight == 0 {
		close(g.drained)
	}
}

// Cache implements api.Node.
func (g *Gate) Cache(ctx context.Context, r api.CacheRequest) (api.CacheResponse, error) {
	if err := g.enter(ctx); err != nil {
		return api.CacheResponse{}, err
	}
	defer g.leave()
	return g.Node.Cache(ctx, r)
}

// Limiter implements api.Node.
func (g *Gate) Limiter() api.Limiter { return limiter{g.Node.Limiter(), g} }

type limiter struct {
	api.Limiter
	gate *Gate
}

func (l limiter) Check(ctx context.Context, limits string, r api.LimitCheckRequest) (api.LimitDecision, error) {
	if err := l.gate.enter(ctx); err != nil {
		return api.LimitDecision{}, err
	}
	defer l.gate.leave()
	return l.Limiter.Check(ctx, limits, r)
}
