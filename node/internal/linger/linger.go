// Package linger keeps a stopping voter in the raft groups while another stopping node needs the quorum.
//
// A lord or lock holder renews its lease while its programs stop. If all nodes are stopped together, the voters without a lease
// would exit first, and the programs would be killed at the end of the lease instead of their stop-grace.
//
// The voter reads the leases from its replica, and asks the other nodes for their status, which every release provides. It
// waits only after its own programs have stopped and its own leases are released, so two nodes never wait for each other.
package linger

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/cachefsm"
	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/internal/host"
)

const (
	pollInterval  = 250 * time.Millisecond
	statusTimeout = time.Second

	// signalSpread is how long a voter that the quorum needs waits for a running holder to be stopped too. The signals of one
	// command, such as a loop over ssh, do not arrive at the same time.
	signalSpread = 2 * time.Second

	// transferInterval is the time between two attempts to transfer the leadership, each of which pauses the renewals.
	transferInterval = 5 * time.Second
)

// Deps connects Wait to the node.
type Deps struct {
	Host       *host.Host
	Control    *cachefsm.Group
	Leases     *lord.StateMachine
	Status     func(ctx context.Context, id string) (api.Status, error) // of another node
	ExtendStop func(time.Duration)                                      // announces that the wait may take that much longer; may be nil
	Log        *slog.Logger
}

// Wait returns once no other stopping node needs this one to renew a lease or lock. It returns at once on a node that does not
// vote. Call it after the node's own programs have stopped, and before the raft groups do.
func Wait(ctx context.Context, deps Deps) {
	v := newView(time.Now())
	announced := map[start]bool{}
	var transferred time.Time
	for {
		members := deps.Host.Members()
		v.observe(time.Now(), members, deps.Leases.Grants())
		if len(v.holders) == 0 || !slices.ContainsFunc(members, func(m host.Member) bool { return m.Self && m.Control == host.Voter }) {
			return
		}

		deps.askPeers(ctx, v)
		awaited := v.stoppingHolders(time.Now())
		if len(awaited) == 0 && !v.expectsSignal(time.Now()) {
			return
		}

		for _, m := range awaited {
			if !announced[startOf(m)] {
				announced[startOf(m)] = true
				deps.announce(m, time.Until(v.deadlines[startOf(m)]))
			}
		}

		// The leader grants the locks, and this node's lock service has stopped.
		_, leading := deps.Control.Leading()
		if leading && len(awaited) > 0 && time.Since(transferred) >= transferInterval {
			transferred = time.Now()
			deps.transferLeadership(ctx, v.runningVoters())
		}
		time.Sleep(pollInterval)
	}
}

// askPeers records the status of the nodes whose shutdown would matter.
func (d Deps) askPeers(ctx context.Context, v *view) {
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()

	peers := v.peersToAsk()
	replies := make([]host.Reply[api.Status], len(peers))
	var wg sync.WaitGroup
	for i, m := range peers {
		r := &replies[i]
		r.From = m
		wg.Go(func() { r.Value, r.Err = d.Status(ctx, m.ID) })
	}
	wg.Wait()
	v.record(time.Now(), replies)
}

func (d Deps) announce(holder host.Member, limit time.Duration) {
	d.Log.Info("shutdown waits for another stopping node to release its leases", "holder", holder.Name, "at_most", limit.Round(time.Second))
	if d.ExtendStop != nil {
		d.ExtendStop(limit)
	}
}

// transferLeadership passes the leadership of the control group to one of the voters, if that does not endanger a lease.
func (d Deps) transferLeadership(ctx context.Context, voters []host.Member) {
	i := slices.IndexFunc(voters, func(m host.Member) bool { return d.Control.CanElectQuickly(ctx, m.ID) })
	if i < 0 {
		return
	}
	if err := d.Control.TransferTo(ctx, voters[i].ID, cachefsm.ReasonShutdown); err != nil {
		d.Log.Debug("failed to transfer raft leadership", "group", "control", "to", voters[i].Name, "err", err)
	}
}
