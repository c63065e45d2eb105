package node

import (
	"context"
	"errors"
	"sync"
	"time"

	routercache "github.com/cohortd/cohort/internal/actions/cache"
	"github.com/cohortd/cohort/router"
)

// rules compiles everything a request goes through.
func (n *Node) rules() (*router.Router, error) {
	menu, err := n.withActions(n.menu())
	if err != nil {
		return nil, err
	}
	specs := n.cacheSpecs()
	if check := n.cfg.Pages.Check; check != nil {
		handler := menu.Handler
		if handler == nil {
			handler = router.NotFound
		}
		menu.Handler, _ = routercache.Check(n.caches, specs, menu.Types, check.Cache, handler) // CheckWith says why not
	}
	cfg := n.cfg.Router
	cfg.Lines = n.deps.Requests
	if n.numbers = newNumbers(cfg.Metrics, n.log); n.numbers != nil {
		cfg.Shared = n.numbers
	}
	t, err := router.New(n.cfg.Rules, cfg, menu, n.log.With("part", "rules"))
	return t, errors.Join(n.cfg.Pages.CheckWith(specs), err)
}

// cacheSpecs are the caches in the words of the rules.
func (n *Node) cacheSpecs() (specs []routercache.Spec) {
	for _, s := range n.cfg.Caches {
		specs = append(specs, routercache.Spec{Name: s.Name, Open: s.Open, Node: s.Node, Most: s.BlockSize})
	}
	return specs
}

// fillCaches puts into the caches what the ini wants in them from the start. Requests wait for the first try;
// what the cluster cannot do then it is asked for again, until it can.
func (n *Node) fillCaches(ctx context.Context, ready func()) error {
	ready = sync.OnceFunc(ready)
	for wait := 100 * time.Millisecond; ; wait = min(2*wait, 5*time.Second) {
		attempt, cancel := context.WithTimeout(ctx, 2*time.Second)
		err := n.cfg.Pages.Load(attempt, n.caches)
		cancel()
		ready()
		if err == nil || ctx.Err() != nil {
			break
		}
		if errors.Is(err, routercache.ErrKey) || errors.Is(err, routercache.ErrValue) || errors.Is(err, routercache.ErrFull) {
			n.log.Warn("items not put into their caches", "err", err)
			break
		}
		n.log.Debug("items not in their caches yet", "err", err)
		select {
		case <-time.After(wait):
		case <-ctx.Done():
		}
	}
	<-ctx.Done()
	return nil
}
