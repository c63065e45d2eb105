package node

import (
	"context"

	"github.com/cohortd/cohort/node/internal/linger"
)

// declineLeases makes a node that begins to shut down ineligible in the legions of which it is not lord. They stop only after
// the requests in flight. A lease that the node accepted meanwhile would start programs after the other voters have exited.
func (n *Node) declineLeases() {
	for _, l := range n.legions {
		if !l.IsLord() {
			l.Drain(true)
		}
	}
}

// lingerOnStop is the component that keeps a voter in the raft groups while another stopping node holds a lease or lock. A node
// that reloads or has failed does not wait, so that it is back soon.
func (n *Node) lingerOnStop(ctx context.Context, ready func()) error {
	ready()
	<-ctx.Done()
	if n.upgrader.pending() || !n.stopRequested.Load() {
		return nil
	}

	linger.Wait(context.WithoutCancel(ctx), linger.Deps{
		Host: n.host, Control: n.control, Leases: n.leases, Status: n.members.Status, ExtendStop: n.deps.ExtendStop, Log: n.log,
	})
	return nil
}
