package cachefsm

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"

	"github.com/hashicorp/raft"
)

// A node that is not a member but has the name of a member is either that member's replacement, or a predecessor that
// was started with its old data directory. Adding a predecessor would evict its replacement. The leader tells the two
// apart by the node's own log, so the cluster needs no record of former members.

const nameConflictVersion = 1

// nameConflict is the leader's notice to a node that is not a member: the members Holders have the node's name.
type nameConflict struct {
	Version int      `json:"version"`
	Term    uint64   `json:"term"` // of the leader
	Holders []string `json:"holders"`
}

// The one-byte replies to a nameConflict.
const (
	conflictNewcomer = 1
	conflictReplaced = 2
)

// mayBeReplaced reports whether the leader must not add p, because a member has replaced it or because p did not say.
func (g *Group) mayBeReplaced(ctx context.Context, p Peer) bool {
	if !p.Alive || p.Leaving || p.Name == "" || g.o.Kinds.NameConflict == 0 {
		return false
	}
	if p.Client { // it evicts no voter, so it may return with any of its data directories
		return false
	}

	notice := nameConflict{Version: nameConflictVersion, Term: g.raft.CurrentTerm()}
	for _, s := range g.raft.GetConfiguration().Configuration().Servers {
		if string(s.ID) == p.ID {
			return false
		}
		if nameFromAddress(s.Address) == p.Name {
			notice.Holders = append(notice.Holders, string(s.ID))
		}
	}

	if len(notice.Holders) == 0 {
		return false
	}

	ctx, cancel := context.WithTimeout(ctx, 4*g.o.Timeout)
	defer cancel()
	r, err := g.queryTerm(ctx, p.ID)
	if err != nil || r.last == 0 {
		return err != nil
	}
	if r.owner != g.o.LogOwner() { // it has just joined another cluster, whose log would make it appear replaced
		return true
	}

	// The refusal is permanent, so it must rest on a committed configuration of the current leader.
	if g.raft.Barrier(g.o.Timeout).Error() != nil || g.raft.CurrentTerm() != notice.Term {
		return true
	}

	request, _ := json.Marshal(notice) // cannot fail for this type
	reply, err := g.o.RPC.Call(ctx, p.ID, g.o.Kinds.NameConflict, request)
	if slices.Equal(reply, []byte{conflictReplaced}) {
		g.log.Warn("refused a node that was replaced", "peer", p.Name, "peer_id", p.ID)
	}
	return err != nil || !slices.Equal(reply, []byte{conflictNewcomer})
}

// HandleNameConflict serves frames of kind FrameKinds.NameConflict. It takes this node out of service if it was replaced.
func (g *Group) HandleNameConflict(_ context.Context, _ string, payload []byte) ([]byte, error) {
	var notice nameConflict
	if err := json.Unmarshal(payload, &notice); err != nil {
		return nil, fmt.Errorf("parse name conflict: %w", err)
	}

	if notice.Version != nameConflictVersion {
		return nil, fmt.Errorf("parse name conflict: unsupported version %d", notice.Version)
	}

	var last raft.Log
	if g.disk.ReadLog(g.raft.LastIndex(), &last) == nil && last.Term > notice.Term {
		return nil, fmt.Errorf("the notice is from the former leader of term %d", notice.Term)
	}

	voters, nonvoters := g.Members()
	successor := replacedBy(g.o.ID, voters, nonvoters, notice.Holders)
	if successor == "" {
		return []byte{conflictNewcomer}, nil
	}

	g.RequireRebuild(fmt.Sprintf("it was replaced by node %s, which has the same name, and this is the old data directory "+
		"(use the directory of the replacement if it still exists)", successor))
	return []byte{conflictReplaced}, nil
}

// replacedBy returns the one of holders that has replaced self, or "" if there is none. voters and nonvoters are the
// configuration in the log of self, which the current configuration does not include.
//
// A newcomer has a log too if its addition was lost in a leader change. It is then at most a nonvoter, in a
// configuration that includes the holders.
func replacedBy(self string, voters, nonvoters, holders []string) string {
	members := slices.Concat(voters, nonvoters)
	for _, id := range holders {
		if slices.Contains(voters, self) || (slices.Contains(nonvoters, self) && !slices.Contains(members, id)) {
			return id
		}
	}
	return ""
}
