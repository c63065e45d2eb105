package cachefsm

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cohortd/cohort/cachefsm/internal/probe"
)

// ErrAlive is returned by Forget for a member that is running.
var ErrAlive = errors.New("the node is still alive; to remove a running node, run `cohort leave` on it")

// ReconnectRemedy is the advice for a node that has no leader although a majority of the voters is running. The other
// nodes may well have a quorum, and a recovery would then split the cluster.
const ReconnectRemedy = "a majority of the voters appears to be running, so check the firewall, the cluster secret and the disks; " +
	"`cohort status` on the other nodes shows whether they have a quorum"

// QuorumRemedy returns the advice for an operator while this node has no leader.
func (g *Group) QuorumRemedy() string {
	if voters, _ := g.Members(); g.o.Running != nil && g.o.Running(voters) > len(voters)/2 {
		return ReconnectRemedy
	}
	return QuorumRemedy(g.Voters())
}

// QuorumRemedy returns the advice for an operator whose group of the given number of voters has too few that run.
func QuorumRemedy(voters int) string {
	if voters == 2 {
		return "both voters are needed, so start the other one, and run `cohort leave` on it if you want to remove it; " +
			"if it is lost permanently, use `cohort recover`"
	}
	return "start the missing voters; if they are lost permanently or have lost their data, use `cohort recover`"
}

// The one-byte replies to a leave request. An error reply means that the request may be retried.
const (
	leaveDone     = 1
	leaveNoQuorum = 2
)

// The refusals of Leave. The group is unchanged after either.
var (
	ErrLastVoter       = errors.New("it is the last voter")
	ErrLeaveLostQuorum = errors.New("too few of the remaining voters are replicating to form a majority")
)

var errVoterChange = errors.New("another change of the voters is in progress")

// leaveRetry is the pause between two rounds of leave requests.
const leaveRetry = 100 * time.Millisecond

// Leave removes this node from the group, and transfers the leadership first if necessary. The node must already
// gossip that it is leaving (Peer.Leaving), or the leader would add it again. Every voter must support Leave.
//
// Leave retries until ctx is done, in which case the node may or may not have been removed.
func (g *Group) Leave(ctx context.Context) error {
	for {
		done, err := g.requestLeave(ctx)
		if done {
			return err
		}
		select {
		case <-time.After(leaveRetry):
		case <-ctx.Done():
			return fmt.Errorf("leave group %s: %w (last attempt: %w)", g.o.Name, ctx.Err(), err)
		}
	}
}

// requestLeave makes one attempt to leave. It tries every voter, because a node that was removed by an earlier attempt
// no longer learns which one is the leader.
func (g *Group) requestLeave(ctx context.Context) (done bool, err error) {
	voters, _ := g.Members()
	voters = slices.DeleteFunc(voters, func(id string) bool { return id == g.o.ID })
	if len(voters) == 0 {
		return true, ErrLastVoter
	}

	if _, leads := g.Leading(); leads {
		if err := g.TransferTo(ctx, "", "membership"); err != nil {
			return false, err
		}
	}

	if leader := g.Leader(); slices.Contains(voters, leader) {
		voters = []string{leader}
	}

	for _, id := range voters {
		attempt, cancel := context.WithTimeout(ctx, 10*g.o.Timeout)
		var reply []byte
		reply, err = g.o.RPC.Call(attempt, id, g.o.Kinds.Forget, []byte(g.o.ID))
		cancel()

		switch {
		case err != nil:
		case slices.Equal(reply, []byte{leaveDone}):
			return true, nil
		case slices.Equal(reply, []byte{leaveNoQuorum}):
			return true, ErrLeaveLostQuorum
		default:
			err = fmt.Errorf("unknown reply %q", reply)
		}
	}
	return false, err
}

// handleLeave removes the member id at its own request.
//
// A configuration takes effect when it is appended, and cannot be changed again until it commits. The leader therefore
// does not rely on gossip, for which a voter with a stalled disk is alive. It appends an entry and requires a majority
// of the remaining voters to store it.
func (g *Group) handleLeave(ctx context.Context, id string) ([]byte, error) {
	if _, leads := g.Leading(); !leads {
		return nil, ErrNoLeader
	}
	if !g.peersByID()[id].Leaving {
		return nil, errors.New("the leader has not received the announcement of the departure yet")
	}
	if !g.isNonvotingClient(id) { // a client is never promoted, so any number of them may leave at once
		if !g.voterChange.CompareAndSwap(false, true) { // two removals that are safe separately may not be safe together
			return nil, errVoterChange
		}
		defer g.voterChange.Store(false)
	}

	committed := make(chan error, 1) // also confirms a removal whose reply was lost
	g.raftWaiters.Go(func() { committed <- g.raft.Barrier(g.o.Timeout).Error() })
	select {
	case err := <-committed:
		if err != nil {
			return nil, err
		}
	case <-ctx.Done():
		return nil, ctx.Err()
	}

	voters, nonvoters := g.Members()
	remaining := slices.DeleteFunc(slices.Clone(voters), func(v string) bool { return v == id })
	switch isVoter := len(remaining) < len(voters); {
	case !isVoter && !slices.Contains(nonvoters, id):
		return []byte{leaveDone}, nil
	case isVoter && !g.majorityStores(ctx, remaining, g.raft.LastIndex()):
		return []byte{leaveNoQuorum}, nil
	}

	if err := g.remove(ctx, id); err != nil {
		return nil, err
	}
	g.log.Info("raft membership changed", "change", Remove.String(), "member", g.o.NodeName(id), "reason", "node is leaving")
	return []byte{leaveDone}, nil
}

// isNonvotingClient reports whether id gossips that it is a client, and is not a voter.
func (g *Group) isNonvotingClient(id string) bool {
	voters, _ := g.Members()
	return g.peersByID()[id].Client && !slices.Contains(voters, id)
}

// majorityStores reports whether a majority of the given voters have the log up to index within three timeouts.
func (g *Group) majorityStores(ctx context.Context, voters []string, index uint64) bool {
	ctx, cancel := context.WithTimeout(ctx, 3*g.o.Timeout)
	defer cancel()
	return probe.Gather(ctx, &g.rpcs, voters, len(voters)/2+1, func(id string) bool {
		return id == g.o.ID || g.waitForLog(ctx, id, leaveRetry, func() uint64 { return index })
	}) != nil
}
