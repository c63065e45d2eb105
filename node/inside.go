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

// Around is what a Go program that has this node inside wants of it, beside what the ini says.
type Around struct {
	Handlers map[string]http.Handler // by the prefix each is for
	Actions  map[string]router.Builder
	Lords    []Lord
	Mules    []Mule
	Exit     []func(context.Context) // in this order, when the last request has its answer
}

// Lord is run wherever its legion's lord is, and ends with that lordship.
type Lord struct {
	Legion string
	Run    func(context.Context)
}

// aroundLimit is how long the program around may take to end what it does, in each of its functions.
const aroundLimit = 5 * time.Second

// checkAround says what the program around wants that the ini does not have.
func (n *Node) checkAround() error {
	for _, what := range n.deps.Around.Lords {
		if !slices.ContainsFunc(n.cfg.Legions, func(l legion.Config) bool { return l.Name == what.Legion }) {
			return fmt.Errorf("the program acts as lord of %q, and the ini has no such legion", what.Legion)
		}
	}
	return nil
}

// withActions is the menu of the rules, with the actions of the program around. One that took the name of another would
// change what an ini means.
func (n *Node) withActions(menu router.Menu) (router.Menu, error) {
	for name := range n.deps.Around.Actions {
		if menu.Actions[name] != nil {
			return menu, fmt.Errorf("the program has an action %q, and so has cohort: give it another name", name)
		}
	}
	return menu.With(router.Menu{Actions: n.deps.Around.Actions}), nil
}

// withHandlers is what the ini says of the gateway, with the handlers of the program around.
func (n *Node) withHandlers(cfg gateway.Config) gateway.Config {
	cfg.Handlers = n.deps.Around.Handlers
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

// embedder runs the lord and exit callbacks of the host application.
type embedder struct{ n *Node }

// lordly runs what the program around does as lord. It is a part that ends before its legion does, so whoever rules next
// begins after it.
func (e embedder) lordly(what Lord) func(context.Context, func()) error {
	return func(ctx context.Context, ready func()) error {
		ready()
		l := e.n.legion(what.Legion)
		for ctx.Err() == nil {
			changed := l.Changed()
			if reign, _, ok := l.Lordship(); ok {
				e.reign(ctx, reign, what)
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

// reign runs the function once for a lordship, and returns when both have ended.
func (e embedder) reign(ctx, reign context.Context, what Lord) {
	own, cancel := context.WithCancel(reign)
	defer cancel()
	defer context.AfterFunc(ctx, cancel)()
	done := make(chan struct{})
	go func() {
		defer close(done)
		what.Run(own)
	}()
	<-own.Done()
	select {
	case <-done:
		return
	case <-time.After(aroundLimit):
		e.n.log.Error("a function of the program goes on although its lordship is over", "legion", what.Legion)
	}
	select {
	case <-done:
	case <-ctx.Done(): // the node ends without it
	}
}

// endsWith does something and says whether it has ended. Once ctx has, the node waits for a moment only, and goes on without it:
// it may wait itself, for a file system that hangs.
func endsWith(ctx context.Context, do func()) bool {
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
	case <-time.After(aroundLimit):
		return false
	}
}

// lastCalls tells the program around that the node ends, when nobody is served any more and caches still answer.
func (e embedder) lastCalls(ctx context.Context, ready func()) error {
	ready()
	<-ctx.Done()
	for _, call := range e.n.deps.Around.Exit {
		limit, cancel := context.WithTimeout(context.WithoutCancel(ctx), aroundLimit)
		if !endsWith(ctx, func() { call(limit) }) {
			e.n.log.Error("a function of the program did not end in time, and the node ends without it", "limit", aroundLimit)
		}
		cancel()
	}
	return nil
}

// aroundParts are the parts that do what the program around wants.
func (e embedder) aroundParts() (parts []part) {
	for _, what := range e.n.deps.Around.Lords {
		parts = append(parts, part{"lord of " + what.Legion, e.lordly(what)})
	}
	if len(e.n.deps.Around.Exit) > 0 {
		parts = append(parts, part{"last calls", e.lastCalls})
	}
	return parts
}
