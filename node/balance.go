package node

import (
	"context"
	"time"

	"github.com/cohortd/cohort/internal/cluster"
)

// The control leader is kept off lords: one dead machine then never costs an election and a lease at once.
const (
	balanceInterval     = time.Second
	minTransferInterval = 30 * time.Second // between two moves, so that a flapping legion does not move raft along
	transferDelay       = 3 * time.Second  // how long we must have led, and been lord, before moving anything
)

// balanceLeadership hands the control group's leadership to the healthy voter with the fewest lords while this node
// leads it and is lord itself, and keeps guardians told of where the voters are. Where the leader is never
// matters for safety.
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
				n.log.Debug("control leadership not moved", "to", n.nodeName(to), "err", err)
			} else {
				n.log.Info("control leadership moved off the lord", "to", n.nodeName(to))
			}
		}
	}
}

// lordCount counts the legions that a node holds, as this node sees it.
func (n *Node) lordCount(id string) int {
	count := 0
	for _, l := range n.legions {
		if l.View().Lord == id {
			count++
		}
	}
	return count
}

// leastLoadedVoter is the live voter with fewer lords than this node, fewest first; "" if there is none.
func (n *Node) leastLoadedVoter() string {
	best, fewest := "", n.lordCount(n.id.ID)
	voters, _ := n.control.Members()
	alive := n.aliveMembers()
	for _, id := range voters {
		if m, ok := alive[id]; ok && id != n.id.ID && !m.Meta.Draining && n.lordCount(id) < fewest {
			best, fewest = id, n.lordCount(id)
		}
	}
	return best
}

// setDraining tells the others that this node wants to lead nothing.
func (n *Node) setDraining(on bool) {
	n.draining.Store(on)
	if n.cluster != nil {
		n.cluster.SetMeta(func(m *cluster.Meta) { m.Draining = on })
	}
}
