package node

import (
	"github.com/cohortd/cohort/internal/cache/cachesvc"
)

// shareLoginFailures makes login throttling cluster-wide, if that is enabled and the node is in a cluster.
func (n *Node) shareLoginFailures() {
	if n.cluster == nil || !n.cfg.Throttle.Cluster {
		return
	}
	nodes := func() int {
		voters, others := n.cache.Members()
		return max(len(voters)+len(others), n.cfg.Cluster.Expect, len(n.aliveMembers())) // at least 1: this node is alive
	}
	n.loginFailures = cachesvc.NewLoginFailures(n.cache, nodes, n.log.With("component", "failed logins"))
	n.auth.ShareFailures(n.keys.Derive("failed logins"), n.loginFailures)
}
