package node

import (
	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/readiness"
	"github.com/cohortd/cohort/internal/stats"
)

// openReadiness connects the readiness monitor to the raft groups and the cluster port.
func (n *Node) openReadiness() {
	n.readiness = readiness.New(n.id.ID, n.cluster.SendDatagram, n.log.With("component", "readiness"))
	n.readiness.Add("control", n.control)
	n.readiness.Add("cache", n.cache)
	if n.cluster != nil {
		n.cluster.HandleDatagrams(n.readiness.Receive)
	}
}

// healthStats converts the health of the cluster to statistics.
func healthStats(h api.Health) stats.Health {
	out := stats.Health{State: string(h.State), FailureTolerance: h.FailureTolerance}
	for _, p := range h.Problems {
		out.Problems = append(out.Problems, stats.Problem{Kind: p.Kind, Node: p.Node})
	}
	for _, node := range h.Nodes {
		for _, g := range node.Groups {
			out.Replicas = append(out.Replicas, stats.Replica{Node: node.Name, Group: g.Group, Lag: g.Lag, LastContact: g.LastContact, SyncLatency: g.SyncLatency})
		}
	}
	return out
}
