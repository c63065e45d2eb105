package node

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/cachefsm"
	"github.com/cohortd/cohort/cachefsm/history"
	"github.com/cohortd/cohort/internal/host"
	"github.com/cohortd/cohort/legion"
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
// Lock holders and the cron jobs of legions may finish for the duration wait.
func (n *Node) applyDrain(on bool, wait time.Duration) error {
	n.drainMu.Lock()
	defer n.drainMu.Unlock()
	if on {
		n.lockService.PrepareDrain(wait)
	}

	switch was := n.draining.Load(); {
	case on && !was:
		n.host.Publish(host.Event{Kind: string(history.Drain), Record: true})
	case was && !on:
		n.host.Publish(host.Event{Kind: string(history.Undrain), Record: true})
	}

	n.setDraining(on)
	for _, l := range n.legions {
		l.SetDrainWait(wait)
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

// checkAndDrain is like Drain. Unless o.Force is set, it refuses if the cluster is degraded and stopping this node would
// lose a quorum, or if a legion would get no new lord.
func (n *Node) checkAndDrain(ctx context.Context, on bool, o api.DrainOptions) (api.DrainResponse, error) {
	result := api.DrainResponse{Draining: on}
	if on && !o.Force {
		if err := n.checkSuccession(n.legionNames()); err != nil {
			return result, api.Errorf(api.Conflict, "not drained: %v, or use --force", err)
		}
		if err := n.clusterHealth.CheckDrain(ctx, n.id.ID); err != nil {
			return result, err
		}
	}

	err := n.drain(ctx, on, o.Wait)
	if on {
		result.Stopped, result.Holds = n.lockService.DrainResult()
	}
	return result, err
}

// Drain turns draining on or off. Turning it on hands over every lordship and lock, and then the leadership of both
// raft groups. Drain returns when the handover is complete or ctx is done.
func (n *Node) Drain(ctx context.Context, on bool) error { return n.drain(ctx, on, 0) }

func (n *Node) drain(ctx context.Context, on bool, wait time.Duration) error {
	saveErr := n.applyDrain(on, wait)
	if !on {
		return saveErr
	}

	for _, l := range n.legions {
		if err := n.awaitHandover(ctx, l); err != nil {
			return err
		}
	}

	if err := n.lockService.WaitUntilReleased(ctx); err != nil {
		if !n.draining.Load() {
			return err
		}
		return fmt.Errorf("%w; the drain continues", err)
	}
	n.transferLeadership(ctx)
	return saveErr
}

// drainPollInterval is how often a waiting drain checks whether it was canceled.
const drainPollInterval = 100 * time.Millisecond

// awaitHandover waits until this node is not lord of l. It fails if the drain is canceled first.
func (n *Node) awaitHandover(ctx context.Context, l *legion.Legion) error {
	for {
		poll, cancel := context.WithTimeout(ctx, drainPollInterval)
		err := l.WaitUntilNotLord(poll)
		cancel()

		switch {
		case err == nil:
			return nil
		case !n.draining.Load():
			return api.Errorf(api.Conflict, "the drain was canceled before legion %s was handed over", l.Name())
		case ctx.Err() != nil, errors.Is(err, legion.ErrBlocked):
			return api.Errorf(api.Failed, "legion %s was not handed over; the drain continues: %v", l.Name(), err)
		}
	}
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
			if m, ok := alive[id]; ok && id != n.id.ID && !m.Meta.Draining && g.TransferTo(ctx, id, "drain") == nil {
				break
			}
		}
	}
}
