package cachefsm

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/cohortd/cohort/cachefsm/internal/probe"
)

// ReasonShutdown is the reason of the transfer that a leader performs before it stops.
const ReasonShutdown = "shutdown"

// TransferTo transfers leadership to the voter id, or to the most up-to-date voter if id is "". New writes wait during
// the transfer, for at most two election timeouts. reason is passed to Options.OnTransfer.
//
// It does not use raft's own leadership transfer, which may reject all later entries if leadership is lost partway
// through (hashicorp/raft issue 696).
func (g *Group) TransferTo(ctx context.Context, id, reason string) error {
	if err := g.transfer(ctx, id, reason); err != nil {
		return fmt.Errorf("transfer leadership of group %s to %q: %w", g.o.Name, id, err)
	}
	return nil
}

func (g *Group) transfer(ctx context.Context, id, reason string) error {
	v := g.view.Load()
	if !v.leading {
		return errors.New("this node is not the leader")
	}

	if id == g.o.ID {
		return nil
	}
	if !g.writes.paused.CompareAndSwap(false, true) {
		return errors.New("a leadership transfer is already in progress")
	}
	defer g.writes.paused.Store(false)
	defer g.writes.q.signal()

	ctx, cancel := context.WithTimeout(ctx, 2*g.o.Timeout)
	defer cancel()
	id, err := g.waitForTransferTarget(ctx, id)
	if err != nil {
		return err
	}

	sent := make(chan error, 1)
	g.rpcs.Go(func() { sent <- g.nominate(id, reason) })
	for {
		select {
		case err := <-sent:
			if err != nil {
				return err
			}
			sent = nil // the target is now a candidate; wait for the election
		case <-v.changed:
			return nil
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// electionRoundTrips is the number of round trips that a successor needs to win an election: up to three to connect to
// the other voters, one for their votes, and one as a margin.
const electionRoundTrips = 5

// CanElectQuickly reports whether the voter id responds fast enough to win an election before its election timeout. If it
// does not, a transfer to it leaves the group without a leader for several timeouts. The call takes one round trip, and
// at most one election timeout.
func (g *Group) CanElectQuickly(ctx context.Context, id string) bool {
	ctx, cancel := context.WithTimeout(ctx, g.o.Timeout)
	defer cancel()

	start := time.Now()
	_, err := g.queryTerm(ctx, id)
	return err == nil && time.Since(start) <= g.o.Timeout/electionRoundTrips
}

// waitForTransferTarget waits until the voter id, or any other voter if id is "", has the whole log. It returns that
// voter's ID.
func (g *Group) waitForTransferTarget(ctx context.Context, id string) (string, error) {
	voters, _ := g.Members()
	candidates := slices.DeleteFunc(voters, func(v string) bool { return v == g.o.ID || (id != "" && v != id) })
	if len(candidates) == 0 {
		return "", errors.New("no such voter")
	}

	for _, f := range g.Signals().Followers { // in an idle group, a stalled follower may still have the whole log
		if f.Stalled > ReplicationStallThreshold {
			candidates = slices.DeleteFunc(candidates, func(c string) bool { return c == f.ID })
		}
	}

	if len(candidates) == 0 {
		return "", errors.New("the target is not replicating")
	}

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	ready := probe.Gather(ctx, &g.rpcs, candidates, 1, func(id string) bool { return g.waitForLog(ctx, id, minBackoff, g.successorIndex) })
	if ready == nil {
		return "", fmt.Errorf("no voter caught up with the leader's log: %w", ctx.Err())
	}
	return ready[0], nil
}

// successorIndex returns the index up to which the next leader needs the log.
//
// It includes an entry that this node is still writing, which raft neither counts nor sends until StoreLogs returns. If
// that entry reached the other voters during the election, they would refuse their votes to a successor without it. A
// write that has taken an election timeout is left out, so that a hung disk cannot prevent the transfer.
func (g *Group) successorIndex() uint64 {
	if g.Disk().SyncAge >= g.o.Timeout {
		return g.raft.LastIndex()
	}
	return max(g.raft.LastIndex(), g.disk.LastSubmittedIndex())
}

// waitForLog polls a voter until it has the log up to index(). It returns false if ctx is done first.
func (g *Group) waitForLog(ctx context.Context, id string, interval time.Duration, index func() uint64) bool {
	for {
		if reply, err := g.queryTerm(ctx, id); err == nil && reply.last >= index() {
			return true
		}
		select {
		case <-time.After(interval):
		case <-ctx.Done():
			return false
		}
	}
}

// Campaign makes this voter start an election at once, without waiting for the heartbeat timeout. Raft's safety
// guarantees still apply. A live leader is deposed if this node's log is up to date.
func (g *Group) Campaign() error {
	if g.layer == nil || g.raft.State() == raft.Leader {
		return nil
	}
	if voters, _ := g.Members(); !slices.Contains(voters, g.o.ID) {
		return fmt.Errorf("campaign in group %s: this node is not a voter", g.o.Name)
	}
	if err := g.timeoutNow(g.o.ID); err != nil {
		return fmt.Errorf("campaign in group %s: %w", g.o.Name, err)
	}
	return nil
}

// nominate makes the voter id start an election to succeed this leader.
func (g *Group) nominate(id, reason string) error {
	if err := retryOnBrokenConn(func() error { return g.timeoutNow(id) }); err != nil {
		return err
	}
	g.o.OnTransfer(id, reason)
	return nil
}

// timeoutNow sends a TimeoutNow RPC, which makes the voter id start an election. id may be this node.
func (g *Group) timeoutNow(id string) error {
	// raft pools its connections by address. With the member's address, the RPC needs no new connection, whose handshake may be
	// lost for the same reason that the leader steps down.
	member, ok := g.member(id)
	if !ok {
		return errors.New("no such voter")
	}

	args := &raft.TimeoutNowRequest{RPCHeader: raft.RPCHeader{
		ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(g.o.ID), Addr: []byte(g.o.ID),
	}}
	return g.trans.TimeoutNow(member.ID, member.Address, args, &raft.TimeoutNowResponse{})
}
