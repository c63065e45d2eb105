package cachefsm

import (
	"cmp"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/cohortd/cohort/cachefsm/internal/probe"
	"github.com/cohortd/cohort/cachefsm/internal/store"
)

// ReplicationStallThreshold is how long replication to a follower may make no progress before that counts as a fault.
const ReplicationStallThreshold = probe.StallThreshold

type (
	// FollowerSignals is the leader's view of one follower.
	FollowerSignals = probe.FollowerSignals
	// DiskSignals describes the disk that holds a group's log.
	DiskSignals = store.Signals
)

// Signals is one node's view of a group's replication and of its own disk.
type Signals struct {
	Leader    string // "" if none is known
	Term      uint64
	Leading   bool // false on a leader whose disk is stalled: raft has not noticed, but it can commit nothing
	Voters    []string
	Nonvoters []string

	LastIndex, Committed, Applied uint64
	LastContact                   time.Duration // time since the last contact with the leader; 0 on the leader

	Followers []FollowerSignals // if Leading: all other members, sorted by ID
	Disk      DiskSignals
}

// Signals returns the current signals. It does not block, even if the disk, raft's main loop or the state machine hangs.
func (g *Group) Signals() Signals {
	s := Signals{
		Leader: g.Leader(), LastIndex: g.raft.LastIndex(), Committed: g.raft.CommitIndex(), Applied: g.raft.AppliedIndex(),
		Disk: g.Disk(),
	}

	s.Term, s.Leading = g.Leading()
	s.Voters, s.Nonvoters = g.Members()
	t, networked := g.trans.(*raftTransport)
	if s.Leader == g.o.ID && s.Disk.Stalled && len(s.Voters) > 1 {
		s.Leader = ""
		s.Leading = false
	}

	if last := g.raft.LastContact(); !s.Leading && !last.IsZero() {
		s.LastContact = time.Since(last)
	}

	if s.Leading && networked {
		for _, id := range slices.Concat(s.Voters, s.Nonvoters) {
			if id != g.o.ID {
				f := t.followers.Signals(raft.ServerID(id), s.Term, s.LastIndex)
				f.Voter = slices.Contains(s.Voters, id)
				s.Followers = append(s.Followers, f)
			}
		}
		slices.SortFunc(s.Followers, func(a, b FollowerSignals) int { return cmp.Compare(a.ID, b.ID) })
	}
	return s
}

// Disk returns the disk signals alone. It does not block or allocate.
func (g *Group) Disk() DiskSignals { return g.disk.Signals() }
