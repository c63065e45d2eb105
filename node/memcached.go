package node

import (
	"context"

	"github.com/cohortd/cohort/internal/cache/memcached"
	"github.com/cohortd/cohort/internal/gateway"
)

// serveMemcached returns the component that runs one memcached listener.
func (n *Node) serveMemcached(cfg memcached.Config) func(context.Context, func()) error {
	cfg.MaxConns = n.descriptors.memcached
	return func(ctx context.Context, ready func()) error {
		l, err := n.cfg.Gateway.OpenListener(ctx, gateway.ListenerConfig{Addr: cfg.Addr, Where: cfg.Where})
		if err != nil {
			return err
		}
		ready()
		return memcached.New(cfg, n.caches.MemcachedStore(cfg.Cache), n.log).Serve(ctx, l)
	}
}
