// Package membersvc removes nodes from the cluster, and relays status, reload and drain requests to other nodes.
//
// A running node leaves: it hands over its roles, has the leaders remove it from the raft groups, records that in its
// data directory, and stops. A dead node is forgotten: any other node has the leaders remove it. A client also leaves
// whenever it stops, but joins again at its next start.
package membersvc

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync/atomic"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/cachefsm"
	"github.com/cohortd/cohort/internal/host"
)

// Group is this node's member of a raft group; see cachefsm.Group.
type Group interface {
	host.Group
	Forget(ctx context.Context, id string) error
	Leave(ctx context.Context) error
}

// Node is what a Service needs from its node.
type Node interface {
	// Groups returns the control group, followed by the cache group.
	Groups() []Group
	// Reload starts or checks a reload or an upgrade of this node.
	Reload(ctx context.Context, req ReloadRequest) (api.UpgradeAccepted, error)
	// Drain turns draining of this node on or off. Unless o.Force is set, it refuses a drain that is not safe.
	Drain(ctx context.Context, on bool, o api.DrainOptions) (api.DrainResponse, error)

	// Legions describes the legions that this node is a member of.
	Legions() []Legion
	// BeginLeave blocks upgrades, gossips that the node is leaving, and hands over its lordships. cancel reverses that.
	// After an error there is nothing to cancel.
	BeginLeave(ctx context.Context) (cancel func(), err error)
	// Stop begins to shut the node down.
	Stop()
}

// Service changes the membership of its node, and acts on any member, given by name or ID. It is safe for concurrent use.
type Service struct {
	Node Node
	Dir  string // data directory; "" writes no marker
	Log  *slog.Logger

	host       *host.Host
	left       atomic.Bool
	mustRejoin atomic.Bool
}

// Forget removes every dead node with the given name or ID from the raft groups. It succeeds for a dead node that has
// been removed already.
func (s *Service) Forget(ctx context.Context, node string) error {
	alive := map[string]bool{s.host.ID(): true}
	var removed, matchesAlive, matchesDead bool
	for _, m := range s.host.Gossiped() {
		alive[m.ID] = alive[m.ID] || m.Alive
		if m.ID == node || m.Name == node {
			matchesAlive = matchesAlive || alive[m.ID]
			matchesDead = matchesDead || !alive[m.ID]
		}
	}

	for _, g := range s.Node.Groups() {
		voters, nonvoters := g.Members()
		for _, id := range slices.Concat(voters, nonvoters) {
			if alive[id] || (id != node && g.MemberName(id) != node) {
				continue
			}
			switch err := g.Forget(ctx, id); {
			case err != nil && !hasQuorum(voters, alive):
				return errorf(api.NoQuorum, "cannot forget node %s without a quorum: %s", node, cachefsm.QuorumRemedy(len(voters)))
			case errors.Is(err, cachefsm.ErrNoLeader), errors.Is(err, context.DeadlineExceeded):
				return errorf(api.NoQuorum, "cannot forget node %s without a quorum: %s", node, cachefsm.ReconnectRemedy)
			case err != nil:
				return errorf(api.Conflict, "cannot forget node %s: %v", node, err)
			}
			removed = true
		}
	}

	voters, _ := s.Node.Groups()[0].Members()
	switch {
	case removed:
		return nil
	case matchesAlive && len(voters) == 2:
		return errorf(api.Conflict, "cannot forget node %s: %v. Do not stop it first: one of two voters is not a quorum",
			node, cachefsm.ErrAlive)
	case matchesAlive:
		return errorf(api.Conflict, "cannot forget node %s: %v", node, cachefsm.ErrAlive)
	case matchesDead:
		return nil
	}
	return errorf(api.NotFound, "node %s is not a member of the cluster", node)
}

// hasQuorum reports whether a majority of voters is alive.
func hasQuorum(voters []string, alive map[string]bool) bool {
	up := 0
	for _, id := range voters {
		if alive[id] {
			up++
		}
	}
	return up > len(voters)/2
}

func errorf(kind api.ErrorKind, format string, args ...any) *api.Error {
	return &api.Error{Kind: kind, Message: fmt.Sprintf(format, args...)}
}
