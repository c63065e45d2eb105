package node

import (
	"time"

	"github.com/cohortd/cohort/cachefsm"
	"github.com/cohortd/cohort/internal/limiter"
)

// connectLimiter connects the limiter to the cache group.
func (n *Node) connectLimiter(inRollout func() bool) {
	n.limiter.Connect(limiter.Cluster{
		Counts:    n.limitClient,
		Quorum:    limiterQuorum{n},
		Clock:     n.deps.Clock,
		Calendar:  n.clusterHealth.Clocks(),
		Dir:       n.persistentDir(),
		InRollout: inRollout,
		Halted:    n.cache.Halted,
	})
}

// persistentDir returns the data directory, or "" if the node keeps its state in memory.
func (n *Node) persistentDir() string {
	if n.deps.Memory {
		return ""
	}
	return n.cfg.Data
}

// limiterQuorum adapts the cache group to the limiter.
type limiterQuorum struct{ n *Node }

func (q limiterQuorum) WithoutQuorum() time.Duration {
	return max(q.n.cache.WithoutQuorum(), q.n.readiness.CutOffFor("cache"))
}

// Voters uses cluster-expect until the node has joined a cluster, so that it does not take the whole rate as its share.
func (q limiterQuorum) Voters() int {
	if voters := q.n.cache.Voters(); voters > 1 {
		return voters
	}
	return max(cachefsm.VotersFor(q.n.cfg.Cluster.Expect), 1)
}
