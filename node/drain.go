package node

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/cachefsm"
	"github.com/cohortd/cohort/cachefsm/history"
	"github.com/cohortd/cohort/internal/host"
	"github.com/cohortd/cohort/internal/sys/clock"
	"github.com/cohortd/cohort/legion"
	"github.com/cohortd/cohort/node/upgrade"
)

// LongestStop returns how long a shutdown may take if every program uses all the time that it is allowed. A drain takes no
// longer, apart from its wait. It may be called at any time.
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

// forRunningJobs is the default wait of a drain: none for lock holders, and api.DrainJobWait in total for cron jobs.
// See cron.Runner.Drain.
const forRunningJobs time.Duration = -1

// applyDrain turns draining on or off. The change takes effect even if it cannot be saved, because a node with a
// failing disk is one that an operator needs to drain.
// Lock holders and the cron jobs of legions may finish for the duration wait, which may also be forRunningJobs.
func (n *Node) applyDrain(on bool, wait time.Duration) error {
	n.drainMu.Lock()
	defer n.drainMu.Unlock()
	if on {
		n.lockService.PrepareDrain(max(wait, 0))
	}

	switch was := n.draining.Load(); {
	case on && !was:
		n.host.Publish(host.Event{Kind: string(history.Drain), Record: true})
	case was && !on:
		n.host.Publish(host.Event{Kind: string(history.Undrain), Record: true})
	}

	n.setDraining(on)
	for _, l := range n.legions {
		n.crons.CancelDrain(l.Name())
		if on && wait == forRunningJobs {
			l.SetDrainWait(api.DrainJobWait)
			n.letRunningJobsFinish(l)
		} else {
			l.SetDrainWait(wait)
		}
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

// resumeJobWaits continues a default drain of the previous binary. Each legion has kept its deadline, but a legion with
// overlapping jobs would reach it unless they are held.
func (n *Node) resumeJobWaits(h *upgrade.Handoff) {
	for _, l := range n.legions {
		if state := h.Legions[l.Name()]; h.Draining && state != nil && state.DrainWait.For == api.DrainJobWait {
			n.letRunningJobsFinish(l)
		}
	}
}

// letRunningJobsFinish ends the drain wait of l once its cron jobs have finished and no more start.
func (n *Node) letRunningJobsFinish(l *legion.Legion) {
	jobs := n.crons.Drain(l.Name(), func() { l.SetDrainWait(0) })
	if len(jobs) > 0 {
		n.log.Info("drain waits for cron jobs", "legion", l.Name(), "jobs", jobs, "max_wait", api.DrainJobWait)
	}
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

	wait := o.Wait
	switch wait {
	case 0:
		wait = forRunningJobs
	case api.NoDrainWait:
		wait = 0
	}

	err := n.drain(ctx, on, wait)
	if on {
		result.Stopped, result.Holds = n.lockService.DrainResult()
	}
	return result, err
}

// Drain turns draining on or off. Turning it on hands over every lordship and lock, and then the leadership of both
// raft groups. A legion first lets its running cron jobs finish, for up to an hour. Drain returns when the handover is
// complete or ctx is done.
func (n *Node) Drain(ctx context.Context, on bool) error { return n.drain(ctx, on, forRunningJobs) }

func (n *Node) drain(ctx context.Context, on bool, wait time.Duration) error {
	saveErr := n.applyDrain(on, wait)
	if !on {
		return saveErr
	}

	if wait == forRunningJobs {
		n.awaitRunningJobs(ctx)

		// The deadline of a request allows for the jobs, but a handover that is stuck must not take that long to fail.
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, max(api.HandoverTimeout, n.LongestStop()+handoverMargin))
		defer cancel()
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

const (
	// drainPollInterval is how often a waiting drain checks whether it was canceled.
	drainPollInterval = 100 * time.Millisecond
	// handoverMargin is the time for the work before and after programs stop, such as an election.
	handoverMargin = 15 * time.Second
)

// awaitRunningJobs waits until no legion is delayed by letRunningJobsFinish, or until ctx is done.
func (n *Node) awaitRunningJobs(ctx context.Context) {
	isDelayed := func(l *legion.Legion) bool { return l.IsLord() && n.crons.DelaysDrain(l.Name()) }
	if !slices.ContainsFunc(n.legions, isDelayed) {
		return
	}

	n.transferLeadership(ctx) // the caller may not wait until the end
	for slices.ContainsFunc(n.legions, isDelayed) {
		if !clock.Sleep(ctx, drainPollInterval) {
			return
		}
	}
}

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
