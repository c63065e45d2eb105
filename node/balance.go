package node

import (
	"context"

	"github.com/cohortd/cohort/internal/cluster"
	"github.com/cohortd/cohort/node/internal/leadership"
)

// balanceLeadership places the leaders of both raft groups until ctx is done.
func (n *Node) balanceLeadership(ctx context.Context, ready func()) error {
	ready()
	n.balancer.Run(ctx,
		leadership.Group{Name: "control", Group: n.control, Lordships: n.lordCount},
		leadership.Group{Name: "cache", Group: n.cache},
	)
	return nil
}

// lordCount returns the number of legions whose lord is the node id, according to this node's view.
func (n *Node) lordCount(id string) int {
	count := 0
	for _, l := range n.legions {
		if l.View().Lord == id {
			count++
		}
	}
	return count
}

// setDraining sets the drain flag and gossips it, so that other nodes do not transfer leadership to this one.
func (n *Node) setDraining(on bool) {
	n.draining.Store(on)
	if n.cluster != nil {
		n.cluster.SetMeta(func(m *cluster.Meta) { m.Draining = on })
	}
}
