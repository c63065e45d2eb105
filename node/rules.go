package node

import (
	"context"
	"errors"

	routercache "github.com/cohortd/cohort/internal/actions/cache"
	"github.com/cohortd/cohort/internal/cachesvc"
	"github.com/cohortd/cohort/router"
)

// rules compiles everything a request goes through.
func (n *Node) rules() (*router.Router, error) {
	menu, err := n.withActions(n.menu())
	if err != nil {
		return nil, err
	}
	specs := n.caches.RuleSpecs()
	if check := n.cfg.Pages.Check; check != nil {
		handler := menu.Handler
		if handler == nil {
			handler = router.NotFound
		}
		menu.Handler, _ = routercache.Check(n.caches, specs, menu.Types, check.Cache, handler) // CheckWith says why not
	}
	cfg := n.cfg.Router
	cfg.Lines = n.deps.Requests
	if n.numbers = cachesvc.NewSharedMetrics(cfg.Metrics, n.log); n.numbers != nil {
		cfg.Shared = n.numbers
	}
	t, err := router.New(n.cfg.Rules, cfg, menu, n.log.With("part", "rules"))
	return t, errors.Join(n.cfg.Pages.CheckWith(specs), err)
}

// importCaches copies the cache-sync caches from their uWSGI servers. Start-up waits for the import, except after an
// upgrade, when clients are already connected.
func (n *Node) importCaches(ctx context.Context, ready func()) error {
	if n.upgrader.resumed != nil {
		ready()
	}
	n.caches.Import(ctx, n.cfg.CacheSync, n.cfg.Node)
	ready()
	<-ctx.Done()
	return nil
}

// preloadCaches stores the items that the configuration presets.
func (n *Node) preloadCaches(ctx context.Context, ready func()) error {
	return n.caches.Preload(ctx, ready, func(ctx context.Context) error { return n.cfg.Pages.Load(ctx, n.caches) })
}
