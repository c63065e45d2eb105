package node

import (
	"context"
	"fmt"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/cachefsm"
	"github.com/cohortd/cohort/cachefsm/history"
	"github.com/cohortd/cohort/internal/host"
)

// LongestStop returns how long a shutdown may take if every program uses all the time that it is allowed. A drain takes no
// longer. It may be called at any time.
func (n *Node) LongestStop() time.Duration {
	d := n.cfg.LongestStop()
	if n.opened.Load() {
		d += n.lockService.LongestStop()
		for _, l := range n.cfg.Legions { // the current epoch may have been granted with another configuration
			d += max(n.legionAdmin().LongestStop(l.Name)-l.LongestStop(), 0)
		}
	}
	return d
}

// restoreDrain drains the node at startup if it was drained when it stopped.
func (n *Node) restoreDrain() error {
	if n.upgrader.resumed != nil { // the handoff has the state, but saving it may have failed
		if err := n.members.SaveDrain(n.draining.Load()); err != nil {
			n.log.Warn("failed to save the drain state", "err", err)
		}
		return nil
	}
	drained, err := n.members.WasDrained()
	if drained {
		n.draining.Store(true)
		n.log.Warn("node is still drained; run `cohort drain --off` to make it eligible")
	}
	return err
}

// applyDrain turns draining on or off. The change takes effect even if it cannot be saved, because a node with a
// failing disk is one that an operator needs to drain.
func (n *Node) applyDrain(on bool) error {
	n.drainMu.Lock()
	defer n.drainMu.Unlock()
	switch was := n.draining.Load(); {
	case on && !was:
		n.host.Publish(host.Event{Kind: string(history.Drain), Record: true})
	case was && !on:
		n.host.Publish(host.Event{Kind: string(history.Undrain), Record: true})
	}
	n.setDraining(on)
	for _, l := range n.legions {
		l.Drain(on)
	}
	err := cachefsm.ErrDiskStalled // saving would hang
	if !n.readiness.DiskStalled() {
		err = n.members.SaveDrain(on)
	}
	if err != nil {
		return fmt.Errorf("the change is in effect, but will not survive a restart: %w", err)
	}
	return nil
}

// checkAndDrain is like Drain. Unless force is true, it refuses if the cluster is degraded and stopping this node would
// lose a quorum.
func (n *Node) checkAndDrain(ctx context.Context, on, force bool) error {
	if on && !force {
		if err := n.clusterHealth.CheckDrain(ctx, n.id.ID); err != nil {
			return err
		}
	}
	return n.Drain(ctx, on)
}

// Drain turns draining on or off. Turning it on hands over every lordship and lock, and then the leadership of both
// raft groups. Drain returns when the handover is complete or ctx is done.
func (n *Node) Drain(ctx context.Context, on bool) error {
	saveErr := n.applyDrain(on)
	if !on {
		return saveErr
	}
	for _, l := range n.legions {
		if err := l.WaitUntilNotLord(ctx); err != nil {
			return &api.Error{Kind: api.Failed, Message: fmt.Sprintf("legion %s was not handed over; the drain continues: %v", l.Name(), err)}
		}
	}
	if err := n.lockService.WaitUntilReleased(ctx); err != nil {
		return fmt.Errorf("%w; the drain continues", err)
	}
	n.transferLeadership(ctx)
	return saveErr
}

// transferLeadership hands the leadership of both raft groups to any other live voter that is not draining. If that
// fails, the next election moves the leadership.
func (n *Node) transferLeadership(ctx context.Context) {
	for _, g := range []*cachefsm.Group{n.control, n.cache} {
		if _, leads := g.Leading(); !leads {
			continue
		}
		voters, _ := g.Members()
		alive := n.aliveMembers()
		for _, id := range voters {
			if m, ok := alive[id]; ok && id != n.id.ID && !m.Meta.Draining && g.TransferTo(ctx, id) == nil {
				break
			}
		}
	}
}
