package node

import (
	"time"

	"github.com/cohortd/cohort/cachefsm"
	"github.com/cohortd/cohort/internal/limiter"
	"github.com/cohortd/cohort/internal/stats"
)

// connectLimiter connects the limiter to the cache group.
func (n *Node) connectLimiter() {
	n.limiter.TrustProxies(n.cfg.Router.TrustedProxies)
	n.limiter.Connect(limiter.Cluster{Counts: n.limitClient, Quorum: limiterQuorum{n}, Clock: n.deps.Clock})
}

// limiterQuorum adapts the cache group to the limiter.
type limiterQuorum struct{ n *Node }

func (q limiterQuorum) WithoutQuorum() time.Duration { return q.n.cache.WithoutQuorum() }

// Voters uses cluster-expect until the node has joined a cluster, so that it does not take the whole rate as its share.
func (q limiterQuorum) Voters() int {
	if voters := q.n.cache.Voters(); voters > 1 {
		return voters
	}
	return max(cachefsm.VotersFor(q.n.cfg.Cluster.Expect), 1)
}

func limitStats(limits []limiter.Status) (all []stats.Limit) {
	for _, s := range limits {
		all = append(all, stats.Limit{
			Name: s.Name, Keys: s.Keys, MaxKeys: s.MaxKeys, Evictions: s.Evictions,
			Allowed: s.Allowed, Refused: s.Refused, RefusedFromMemory: s.RefusedFromMemory, ShadowRefused: s.ShadowRefused,
			Exempt: s.Exempt, Errors: s.Errors, Fallbacks: s.Fallbacks, Fallback: s.Fallback, DifferingNodes: len(s.Differs),
			Prefetched: s.Prefetched, Prefetches: s.Prefetches,
		})
	}
	return all
}
