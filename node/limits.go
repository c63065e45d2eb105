package node

import (
	"context"
	"time"

	"github.com/cohortd/cohort/cachefsm"
	"github.com/cohortd/cohort/internal/limiter"
	"github.com/cohortd/cohort/internal/stats"
)

// connectLimiter connects the limiter to the cache group and to the limiters of the other nodes.
func (n *Node) connectLimiter() {
	c := limiter.Cluster{Counts: n.limitClient, Quorum: limiterQuorum{n}, Self: limiter.Peer{ID: n.id.ID, Name: n.cfg.Node}, Clock: n.deps.Clock}
	if n.cluster != nil {
		c.Peers = limiterPeers{n}
		n.cluster.Handle(limiterFrame, n.limiter.HandlePeer)
	}
	n.limiter.TrustProxies(n.cfg.Router.TrustedProxies)
	n.limiter.Connect(c)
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

// limiterPeers adapts the gossip membership and the cluster's RPC frames to the limiter.
type limiterPeers struct{ n *Node }

func (p limiterPeers) Peers() (peers []limiter.Peer) {
	for _, m := range p.n.members.Current() {
		if m.ID != p.n.id.ID {
			peers = append(peers, limiter.Peer{ID: m.ID, Name: m.Name, Alive: m.Alive})
		}
	}
	return peers
}

func (p limiterPeers) Call(ctx context.Context, id string, request []byte) ([]byte, error) {
	return p.n.cluster.Call(ctx, id, limiterFrame, request)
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
