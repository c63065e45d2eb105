package node

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/cohortd/cohort/internal/config"
	routercache "github.com/cohortd/cohort/internal/gateway/actions/cache"
	"github.com/cohortd/cohort/router"
)

// compileRules compiles the routing rules of p into a router. previous is the router in use, or nil.
func (n *Node) compileRules(p *policy, previous *router.Router) (*router.Router, error) {
	registry, err := n.withActions(n.registry(p))
	if err != nil {
		return nil, err
	}

	specs := n.caches.RuleSpecs()
	if check := n.cfg.CacheActions.Check; check != nil {
		handler := registry.Handler
		registry.Handler, _ = routercache.NewHandler(n.caches, specs, registry.MIMETypes, check.Cache, handler) // CheckWith reports the error below
	}

	cfg := p.cfg.Router
	cfg.AccessLog = n.deps.Requests
	cfg.Predecessor = previous
	if n.sharedMetrics != nil {
		cfg.SharedMetrics = n.sharedMetrics
	}

	t, err := router.New(p.cfg.Rules, cfg, registry, n.log.With("component", "rules"))
	if err = errors.Join(n.cfg.CacheActions.Validate(specs), err); err != nil {
		return nil, err
	}

	limitNotices, err := p.limits.CompileForwarded(registry, p.cfg.ForwardAuthJWT)
	switch {
	case n.cfg.API.Listen.Addr != "" || n.cfg.API.AppSocket != "":
	case n.cfg.Cluster.Bind != "" && len(n.cfg.Gateway.Listen) == 0: // other nodes serve the requests; this one runs `cohort limit`
		limitNotices = nil
	default:
		limitNotices = append(limitNotices, p.limits.UnusedNotices()...)
	}

	if n.jwt.InUse() {
		limitNotices = append(limitNotices, p.limits.TokenKeyNotices()...)
	}
	p.notices = slices.Concat(t.Notices(), limitNotices, unreachableUpstreamNotices(t, p.cfg))
	return t, err
}

// unreachableUpstreamNotices returns a notice if the rules keep every request from reaching http-to.
func unreachableUpstreamNotices(rules *router.Router, cfg *config.Config) []string {
	where := rules.HandlerUnreachableAfter()
	if where == "" || len(cfg.Gateway.HTTPTo) == 0 {
		return nil
	}
	return []string{fmt.Sprintf("%s: http-to: is never used, because no request gets past the rule at %s; remove that rule, or give it a pattern",
		cfg.Gateway.HTTPTo[0].Where, where)}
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
