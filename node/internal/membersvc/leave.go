package membersvc

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/cachefsm"
	"github.com/cohortd/cohort/internal/host"
	"github.com/cohortd/cohort/internal/sys/atomicfile"
)

// ErrLeft reports that the node stopped, or does not start, because it has left its cluster.
var ErrLeft = errors.New("this node has left its cluster")

// marker is an empty file in the data directory of a node that has left.
const marker = "left"

// Legion describes one of this node's legions, as far as it matters for leaving.
type Legion struct {
	Name            string
	Quorum          int
	QuorumIsDefault bool // the quorum is at most a majority of the voters once nodes have been removed
	HasLord         bool // or is stopped, and must be able to elect one later
	Others          int  // live members other than this node
	Successors      int  // those of Others that can become lord
}

// LoadMarkers reads how the node's last run ended. It returns an error that wraps ErrLeft if the node has left permanently.
func (s *Service) LoadMarkers() error {
	if s.Dir == "" {
		return nil
	}
	if _, err := os.Stat(filepath.Join(s.Dir, rejoinMarker)); err == nil {
		s.mustRejoin.Store(true)
	}
	if _, err := os.Stat(filepath.Join(s.Dir, marker)); err != nil {
		return nil // opening the directory reports other errors better
	}
	return fmt.Errorf("%w with `cohort leave`; to join as a new node, empty the data directory %s", ErrLeft, s.Dir)
}

// HasLeft reports whether Leave has succeeded.
func (s *Service) HasLeft() bool { return s.left.Load() }

// Leave removes this node from the cluster permanently. If it returns nil, the node has begun to stop.
//
// After an error the node keeps running, and the leaders add it again to a group that had
// already removed it.
func (s *Service) Leave(ctx context.Context) (api.LeaveResponse, error) {
	self := s.host.ID()
	members := s.host.Members()
	groups := s.Node.Groups()
	name := s.host.Name(self)
	fail := func(e *api.Error) (api.LeaveResponse, error) {
		return api.LeaveResponse{}, errorf(e.Kind, "node %s cannot leave: %s", name, e.Message)
	}
	for _, g := range groups {
		voters, _ := g.Members()
		if err := checkVoters(self, voters, members); err != nil {
			return fail(err)
		}
	}

	voters, _ := groups[0].Members()
	voters = slices.DeleteFunc(voters, func(id string) bool { return id == self })
	if err := checkLegions(s.Node.Legions(), len(voters)); err != nil {
		return fail(err)
	}

	r := api.LeaveResponse{Node: name}
	r.Client = slices.ContainsFunc(members, func(m host.Member) bool { return m.Self && m.IsClient() })
	for _, id := range voters {
		r.Voters = append(r.Voters, groups[0].MemberName(id))
	}
	slices.Sort(r.Voters)

	s.Log.Info("leaving the cluster")
	cancel, err := s.Node.BeginLeave(ctx)
	if err != nil {
		return fail(errorf(api.Conflict, "%v", err))
	}

	for _, g := range groups { // the cache group is last, because requests need it until the node stops
		if err := g.Leave(ctx); err != nil {
			cancel()
			s.Log.Warn("failed to leave the cluster; the node stays a member", "err", err)
			return fail(errorf(api.Conflict, "%v; the node stays a member; fix the problems that `cohort status` reports and try again", err))
		}
	}

	// The marker is written last. A voter that refuses to start could cost the cluster its quorum.
	if s.Dir != "" {
		if err := atomicfile.Write(filepath.Join(s.Dir, marker), nil); err != nil {
			r.Warning = fmt.Sprintf("the node will join again if it is started, because its departure could not be recorded: %v", err)
			s.Log.Error("failed to record the departure; the node will join again if it is started", "err", err)
		}
	}

	s.Log.Info("left the cluster; shutting down", "voters", r.Voters)
	s.left.Store(true)
	s.Node.Stop()
	return r, nil
}

// checkVoters returns why the node self must not leave a raft group with the given voters, or nil if it may.
func checkVoters(self string, voters []string, members []host.Member) *api.Error {
	alive := map[string]bool{}
	var down []string
	for _, m := range members {
		alive[m.ID] = m.Alive
		switch {
		case m.ID == self:
		case !m.Alive && slices.Contains(voters, m.ID):
			down = append(down, m.Name)
		case m.Alive && m.Leaving && !m.IsClient():
			return errorf(api.Conflict, "node %s is leaving; remove one node at a time", m.Name)
		}
	}

	slices.Sort(down)
	remaining := slices.DeleteFunc(slices.Clone(voters), func(id string) bool { return id == self })
	switch {
	case len(voters) == 0:
		return errorf(api.Conflict, "it has not joined a cluster; stop it instead")
	case len(remaining) == 0:
		return errorf(api.Conflict, "%v; to end the cluster, stop the node", cachefsm.ErrLastVoter)
	case !hasQuorum(voters, alive):
		return errorf(api.NoQuorum, "the cluster has no quorum (down: %s): %s", strings.Join(down, ", "), cachefsm.QuorumRemedy(len(voters)))
	case !hasQuorum(remaining, alive):
		return errorf(api.Conflict, "the remaining voters would have no quorum (down: %s); first start each node that is down, "+
			"or remove it with `cohort forget NODE`", strings.Join(down, ", "))
	}
	return nil
}

// checkLegions returns an error if a legion that has a lord would be unable to elect one without this node, when the
// given number of voters remain. A legion that has no other member ends with this node.
func checkLegions(legions []Legion, voters int) *api.Error {
	for _, l := range legions {
		if l.QuorumIsDefault {
			l.Quorum = min(l.Quorum, voters/2+1)
		}
		switch {
		case !l.HasLord || l.Others == 0:
		case l.Others < l.Quorum:
			return errorf(api.Conflict, "legion %s needs %d votes and would have %d; first add a member, "+
				"or set `legion-quorum = %s %d` on all nodes and run `cohort reload --all`",
				l.Name, l.Quorum, l.Others, l.Name, l.Others)
		case l.Successors == 0:
			return errorf(api.Conflict, "no other member of legion %s can become lord; run `cohort legion` to list the members", l.Name)
		}
	}
	return nil
}
