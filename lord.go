package cohort

import (
	"context"

	"github.com/cohortd/cohort/legion"
	"github.com/cohortd/cohort/node"
)

// Legion is a handle to a legion: a group of nodes that elects one leader, called the lord. The lord holds a lease, and
// at most one node is lord at any time. Legions are defined with the legion option.
type Legion struct {
	node *Node
	name string
}

// Legion returns a handle to the named legion. It may be called before [Node.Run]. If no such legion is configured,
// this node is never its lord.
func (n *Node) Legion(name string) *Legion { return &Legion{n, name} }

// IsLord reports whether this node holds the lease right now, according to its own clock. It does not block or contact
// other nodes. The result can be out of date as soon as it is returned, so use [Legion.OnLord] for work that takes
// time.
func (l *Legion) IsLord() bool {
	current := l.resolve()
	return current != nil && current.IsLord()
}

// Epoch returns the fencing token of this node's current lordship, or 0 if the node is not lord. Every lordship of the
// legion, on any node, has a higher epoch than all earlier ones. An external store that rejects epochs lower than the
// highest it has seen is therefore safe from a former lord that was paused.
//
// In an [Legion.OnLord] callback, call Epoch first and then check the context. If the context is not done, the epoch
// belongs to that callback's lordship.
func (l *Legion) Epoch() uint64 {
	if current := l.resolve(); current != nil {
		if _, epoch, ok := current.Lordship(); ok {
			return epoch
		}
	}
	return 0
}

// OnLord registers f to be called in its own goroutine each time this node becomes lord. Call it before [Node.Run],
// which fails if the legion is not configured.
//
// The context of f is cancelled when the node may no longer act as lord, which is before any other node may. That
// happens as soon as a handover begins or, if the lease cannot be renewed, 1.5 seconds before it expires (the soft
// setting of legion-timing). f should then return promptly. This node does not call f again until it has returned, and
// a shutdown waits up to five seconds for it. A planned handover, such as a drain, step-down or preemption, waits for f
// for five seconds or the stop-grace of legion-timing, whichever is shorter. After a lost lease, the next lord does not
// wait for f.
//
// A paused process or virtual machine cannot cancel a context. Work that must never overlap even then needs
// [Legion.Epoch] as a fencing token, or must run as a daemon of the legion, which its guardian kills in time whatever
// this process does.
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
