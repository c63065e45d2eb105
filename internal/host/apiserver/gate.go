package apiserver

import (
	"context"
	"errors"
	"io"
	"sync"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/host"
)

// drainTimeout limits how long operations in flight delay a reload, and again how long they may take to return after being
// canceled. They take longer only without a quorum, or if they wait for a rate limit.
const drainTimeout = time.Second

var errReloading = &api.Error{Kind: api.NotReady, Message: "the node is reloading; nothing was applied, so retry shortly"}

// Gate gives the requests to gated routes a definite outcome during a reload, by holding or refusing them.
//
// The admin socket is served from before the Raft groups start until after they stop. Without the gate, a write that
// arrives near a reload fails with an unknown outcome, and the client can neither repeat it nor rely on it.
type Gate struct {
	reloading func() bool
	opened    chan struct{}
	open      func()
	drained   chan struct{}   // closed when the last operation leaves a closed gate
	expired   context.Context // done when the operations in flight must be canceled
	expire    func()

	mu       sync.Mutex
	closed   bool
	inFlight int
}

// NewGate returns a gate. reloading reports whether the node is stopping for a reload or an upgrade. If
// resumed is true, operations wait until Run is called. On a cold start they do not, because start hooks run earlier.
func NewGate(resumed bool, reloading func() bool) *Gate {
	g := &Gate{reloading: reloading, opened: make(chan struct{}), drained: make(chan struct{})}
	g.open = sync.OnceFunc(func() { close(g.opened) })
	g.expired, g.expire = context.WithCancel(context.Background())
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
		defer time.AfterFunc(drainTimeout, g.expire).Stop()
		select {
		case <-g.drained:
		case <-time.After(2 * drainTimeout):
		}
	}
	return nil
}

func (g *Gate) enter(ctx context.Context) error {
	select {
	case <-g.opened:
	case <-time.After(api.LimitTimeout):
		return errReloading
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
	g.inFlight--
	if g.closed && g.inFlight == 0 {
		close(g.drained)
	}
}

// Guard returns a copy of routes in which the gated ones pass through g.
func (g *Gate) Guard(routes []host.Route) (guarded []host.Route) {
	for _, rt := range routes {
		if next := rt.Handle; rt.Gated {
			rt.Handle = func(r *host.Request) (any, error) {
				if err := g.enter(r.Context()); err != nil {
					_, _ = io.Copy(io.Discard, r.Body) // a client that is still sending would miss the response
					return nil, err
				}
				defer g.leave()
				ctx, cancel := context.WithCancel(r.Context())
				defer cancel()
				defer context.AfterFunc(g.expired, cancel)()

				gated := *r
				gated.Request = r.WithContext(ctx)
				return next(&gated)
			}
		}
		guarded = append(guarded, rt)
	}
	return guarded
}

var errWaitInterrupted = &api.Error{
	Kind:    api.Failed,
	Message: "an upgrade or reload of the node interrupted the wait; the operation may still be in progress, so repeat the command",
}

// ExplainInterruptions returns a copy of routes in which those that wait for programs to stop, such as a drain, report
// that a reload or upgrade has canceled them.
func (g *Gate) ExplainInterruptions(routes []host.Route) (explained []host.Route) {
	for _, rt := range routes {
		if next := rt.Handle; rt.StopTime != nil {
			rt.Handle = func(r *host.Request) (any, error) {
				result, err := next(r)
				if err != nil && errors.Is(r.Context().Err(), context.Canceled) && g.reloading() {
					return nil, errWaitInterrupted
				}
				return result, err
			}
		}
		explained = append(explained, rt)
	}
	return explained
}
