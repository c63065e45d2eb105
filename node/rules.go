package node

import (
	"context"
	"errors"
	"slices"

	"github.com/cohortd/cohort/internal/cache/cachesvc"
	routercache "github.com/cohortd/cohort/internal/gateway/actions/cache"
	"github.com/cohortd/cohort/router"
)

// compileRules compiles the configured routing rules into a router.
func (n *Node) compileRules() (*router.Router, error) {
	registry, err := n.withActions(n.registry())
	if err != nil {
		return nil, err
	}
	specs := n.caches.RuleSpecs()
	if check := n.cfg.CacheActions.Check; check != nil {
		handler := registry.Handler
		if handler == nil {
			handler = router.NotFound
		}
		registry.Handler, _ = routercache.NewHandler(n.caches, specs, registry.MIMETypes, check.Cache, handler) // CheckWith reports the error below
	}
	cfg := n.cfg.Router
	cfg.AccessLog = n.deps.Requests
	n.sharedMetrics = cachesvc.NewSharedMetrics(cfg.Metrics, n.log)
	if n.sharedMetrics != nil {
		cfg.SharedMetrics = n.sharedMetrics
	}
	t, err := router.New(n.cfg.Rules, cfg, registry, n.log.With("component", "rules"))
	if err = errors.Join(n.cfg.CacheActions.Validate(specs), err); err != nil {
		return nil, err
	}
	limitNotices, err := n.limiter.CompileForwarded(registry, n.cfg.ForwardAuthJWT)
	if n.cfg.API.Listen.Addr == "" {
		limitNotices = append(limitNotices, n.limiter.UnusedNotices()...)
	}
	if n.jwt.InUse() {
		limitNotices = append(limitNotices, n.limiter.TokenKeyNotices()...)
	}
	n.notices = slices.Concat(t.Notices(), limitNotices)
	return t, err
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
	return n.caches.Preload(ctx, ready, func(ctx context.Context) error { return n.cfg.CacheActions.Load(ctx, n.caches) })
}
