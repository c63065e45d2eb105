package node

import (
	"context"
	"time"

	"github.com/cohortd/cohort/internal/cluster"
)

// The leader of the control group is kept on a node that is not a lord, so that one machine failure does not cost both
// a raft election and a lease expiry.
const (
	balanceInterval     = time.Second
	minTransferInterval = 30 * time.Second // keeps a flapping legion from moving the raft leader repeatedly
	transferDelay       = 3 * time.Second  // how long the node must have been both leader and lord
)

// balanceLeadership runs until ctx is done. While this node is both the control group's leader and a lord, it transfers
// the leadership to the healthy voter with the fewest lordships. This only shortens failover; safety never depends on
// where the leader is. The same loop keeps the guardians' list of voter addresses current.
func (n *Node) balanceLeadership(ctx context.Context, ready func()) error {
	ready()
	tick := time.NewTicker(balanceInterval)
	defer tick.Stop()
	var moved, since time.Time
	for {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return nil
		}
		n.guardians.updateVoters()
		if _, leads := n.control.Leading(); !leads || n.lordCount(n.id.ID) == 0 {
			since = time.Time{}
			continue
		}
		if since.IsZero() {
			since = time.Now()
		}
		if time.Since(since) < transferDelay || time.Since(moved) < minTransferInterval {
			continue
		}
		if to := n.leastLoadedVoter(); to != "" {
			moved = time.Now()
			if err := n.control.TransferTo(ctx, to); err != nil {
				n.log.Debug("failed to transfer control group leadership", "to", n.host.Name(to), "err", err)
			} else {
				n.log.Info("transferred control group leadership away from the lord", "to", n.host.Name(to))
			}
		}
	}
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

// leastLoadedVoter returns the live, undrained voter with the fewest lordships, or "" if none has fewer than this node.
func (n *Node) leastLoadedVoter() string {
	best := ""
	fewest := n.lordCount(n.id.ID)
	voters, _ := n.control.Members()
	alive := n.aliveMembers()
	for _, id := range voters {
		if m, ok := alive[id]; ok && id != n.id.ID && !m.Meta.Draining && n.lordCount(id) < fewest {
			best = id
			fewest = n.lordCount(id)
		}
	}
	return best
}

// setDraining sets the drain flag and gossips it, so that other nodes do not transfer leadership to this one.
func (n *Node) setDraining(on bool) {
	n.draining.Store(on)
	if n.cluster != nil {
		n.cluster.SetMeta(func(m *cluster.Meta) { m.Draining = on })
	}
}
