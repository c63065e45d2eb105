package node

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/gateway"
	"github.com/cohortd/cohort/legion"
	"github.com/cohortd/cohort/router"
)

// Embedding is what a Go program that has this node inside wants of it, beside what the ini says.
type Embedding struct {
	Handlers map[string]http.Handler // by the prefix each is for
	Actions  map[string]router.Builder
	Lords    []LordFunc
	Mules    []MuleFunc
	OnExit   []func(context.Context) // in this order, when the last request has its answer
}

// LordFunc is run wherever its legion's lord is, and ends with that lordship.
type LordFunc struct {
	Legion string
	Run    func(context.Context)
}

// callbackTimeout is how long the program around may take to end what it does, in each of its functions.
const callbackTimeout = 5 * time.Second

// validateEmbedding says what the program around wants that the ini does not have.
func (n *Node) validateEmbedding() error {
	for _, callback := range n.deps.Embedding.Lords {
		if !slices.ContainsFunc(n.cfg.Legions, func(l legion.Config) bool { return l.Name == callback.Legion }) {
			return fmt.Errorf("the program acts as lord of %q, and the ini has no such legion", callback.Legion)
		}
	}
	return nil
}

// withActions is the menu of the rules, with the actions of the program around. One that took the name of another would
// change what an ini means.
func (n *Node) withActions(registry router.Menu) (router.Menu, error) {
	for name := range n.deps.Embedding.Actions {
		if registry.Actions[name] != nil {
			return registry, fmt.Errorf("the program has an action %q, and so has cohort: give it another name", name)
		}
	}
	return registry.With(router.Menu{Actions: n.deps.Embedding.Actions}), nil
}

// withHandlers is what the ini says of the gateway, with the handlers of the program around.
func (n *Node) withHandlers(cfg gateway.Config) gateway.Config {
	cfg.Handlers = n.deps.Embedding.Handlers
	return cfg
}

// Cache does one operation for the program around.
func (n *Node) Cache(ctx context.Context, r api.CacheRequest) (api.CacheAnswer, error) {
	if !n.opened.Load() {
		return api.CacheAnswer{}, &api.Error{Kind: api.NoQuorum, Text: "the node does not run yet"}
	}
	return n.caches.Do(ctx, r)
}

// Legion is a legion for the program around; nil before the node runs, and if it is in none of that name.
func (n *Node) Legion(name string) *legion.Legion {
	if !n.opened.Load() {
		return nil
	}
	return n.legion(name)
}

// callbackRunner runs the lord and exit callbacks of the host application.
type callbackRunner struct{ n *Node }

// lordComponent runs what the program around does as lord. It is a part that ends before its legion does, so whoever rules next
// begins after it.
func (e callbackRunner) lordComponent(callback LordFunc) func(context.Context, func()) error {
	return func(ctx context.Context, ready func()) error {
		ready()
		l := e.n.legion(callback.Legion)
		for ctx.Err() == nil {
			changed := l.Changed()
			if lordCtx, _, ok := l.Lordship(); ok {
				e.runWhileLord(ctx, lordCtx, callback)
				continue
			}
			select {
			case <-changed:
			case <-ctx.Done():
			}
		}
		return nil
	}
}

// runWhileLord runs the function once for a lordship, and returns when both have ended.
func (e callbackRunner) runWhileLord(ctx, lordCtx context.Context, callback LordFunc) {
	callCtx, cancel := context.WithCancel(lordCtx)
	defer cancel()
	defer context.AfterFunc(ctx, cancel)()
	done := make(chan struct{})
	go func() {
		defer close(done)
		callback.Run(callCtx)
	}()
	<-callCtx.Done()
	select {
	case <-done:
		return
	case <-time.After(callbackTimeout):
		e.n.log.Error("a function of the program goes on although its lordship is over", "legion", callback.Legion)
	}
	select {
	case <-done:
	case <-ctx.Done(): // the node ends without it
	}
}

// runOrAbandon does something and says whether it has ended. Once ctx has, the node waits for a moment only, and goes on without it:
// it may wait itself, for a file system that hangs.
func runOrAbandon(ctx context.Context, do func()) bool {
	done := make(chan struct{})
	go func() {
		defer close(done)
		do()
	}()
	select {
	case <-done:
		return true
	case <-ctx.Done():
	}
	select {
	case <-done:
		return true
	case <-time.After(callbackTimeout):
		return false
	}
}

// runExitCallbacks tells the program around that the node ends, when nobody is served any more and caches still answer.
func (e callbackRunner) runExitCallbacks(ctx context.Context, ready func()) error {
	ready()
	<-ctx.Done()
	for _, call := range e.n.deps.Embedding.OnExit {
		limit, cancel := context.WithTimeout(context.WithoutCancel(ctx), callbackTimeout)
		if !runOrAbandon(ctx, func() { call(limit) }) {
			e.n.log.Error("a function of the program did not end in time, and the node ends without it", "limit", callbackTimeout)
		}
		cancel()
	}
	return nil
}

// components are the parts that do what the program around wants.
func (e callbackRunner) components() (components []component) {
	for _, callback := range e.n.deps.Embedding.Lords {
		components = append(components, component{"lord of " + callback.Legion, e.lordComponent(callback)})
	}
	if len(e.n.deps.Embedding.OnExit) > 0 {
		components = append(components, component{"last calls", e.runExitCallbacks})
	}
	return components
}
