package cohort

import (
	"context"

	"github.com/cohortd/cohort/legion"
	"github.com/cohortd/cohort/node"
)

// Legion is a legion of the ini. At most one node of the cluster is its lord at any moment.
type Legion struct {
	node *Node
	name string
}

// Legion is the legion of that name. In one that the ini does not have this node is never lord.
func (n *Node) Legion(name string) *Legion { return &Legion{n, name} }

// IsLord says whether this node is lord at this very moment, by its clock. The answer may be old by the time it is used:
// what takes longer belongs into OnLord.
func (l *Legion) IsLord() bool {
	current := l.resolve()
	return current != nil && current.IsLord()
}

// Epoch numbers this node's lordship; 0 if it is not lord. Each lordship has a greater one than all before it, on any node:
// a store that refuses smaller epochs than it has seen is safe from whoever wakes up late. In OnLord, look at the context
// after it: if it has not ended, the epoch is that of its lordship.
func (l *Legion) Epoch() uint64 {
	if current := l.resolve(); current != nil {
		if _, epoch, ok := current.Lordship(); ok {
			return epoch
		}
	}
	return 0
}

// OnLord has f run once for each lordship of this node. Its context ends when the node may no longer act as lord, which is
// before another one may: 1.5 seconds before the lease ends (legion-timing, soft) if the node lost the others, or as soon
// as lordship is handed over. f should return at once then. A later lordship waits for it, and so does a node that ends,
// for up to five seconds; but if the lordship moves while this node runs on, the next lord does not wait.
//
// A machine that stands still cannot end a context. What must not happen twice even then needs Epoch, or a daemon of the
// legion, which is killed in time whatever this program does.
func (l *Legion) OnLord(f func(context.Context)) {
	lords := &l.node.deps.Embedding.Lords
	*lords = append(*lords, node.LordFunc{Legion: l.name, Run: f})
}

func (l *Legion) resolve() *legion.Legion {
	if running := l.node.running.Load(); running != nil {
		return running.Legion(l.name)
	}
	return nil
}
