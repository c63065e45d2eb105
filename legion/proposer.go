package legion

import (
	"slices"

	"github.com/cohortd/cohort/internal/host"
)

// ShouldPropose reports whether the node with the ID self should propose lease commands, such as grants, for this legion.
// isLeader is true if that node leads the control group. Otherwise leader describes the current raft leader; its Alive
// field is false if the leader is unknown or unreachable.
//
// The proposer is normally the raft leader. If the leader is not a member of the legion, it cannot decrypt the legion's
// announcements, and the live member with the lowest ID proposes instead. Arbiters are skipped, because the proposer's
// timing and preemption settings apply, and a node that only follows the lord usually lacks them. Two simultaneous proposers
// are safe: the state machine checks the precondition of every command, and every proposer waits for the full lease.
//
// A node that receives announcements from less than a quorum (after a partition, or because its legion secret differs)
// must not replace a lord that other members still vote for. A node that is alive but no longer announces itself has
// been reloaded with a different secret.
func (v *View) ShouldPropose(self string, isLeader bool, leader host.Member) bool {
	if isLeader {
		m, known := v.Member(v.Lord)
		return (known && (m.Fresh || !m.Alive)) || v.Lord == "" || v.Quorate()
	}
	if m, ok := v.Member(leader.ID); !leader.Alive || (ok && m.Incarnation == leader.Incarnation && m.Fresh) {
		return false
	}
	if !v.Quorate() {
		return v.Lord == self
	}

	for _, m := range v.Members { // sorted by ID
		if m.live() && !m.Arbiter() {
			return m.ID == self
		}
	}
	return false
}

// proposesExpiry reports whether the node self should end an expired lease although it is not the proposer. A legion without
// enough votes may have no proposer, and an expiry needs none. leader is the ID of the raft leader, or "" if there is none.
func proposesExpiry(self, leader string, members []Member) bool {
	if m, _ := findMember(members, leader); leader == "" || m.live() {
		return leader == self
	}

	first := slices.IndexFunc(members, Member.live) // they are sorted by ID, and include self
	return members[first].ID == self
}
