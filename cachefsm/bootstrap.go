package cachefsm

import (
	"crypto/sha256"
	"encoding/hex"
	"slices"
	"strings"
)

// BootstrapCandidate is the gossiped state of a node that could take part in bootstrapping a cluster.
type BootstrapCandidate struct {
	ID           string
	Expect       int    // number of nodes required to bootstrap (cluster-expect)
	NoState      bool   // the node has no raft state
	ClusterID    string // cluster that the node belongs to; empty if none
	Client       bool   // the node never becomes a voter
	MemberDigest string // MemberDigest of the nodes that this node can see
}

// MemberDigest returns a short hash of a set of node IDs, regardless of their order. Nodes compare digests to check
// that they see the same members.
func MemberDigest(ids []string) string {
	sum := sha256.Sum256([]byte(strings.Join(slices.Sorted(slices.Values(ids)), "\n")))
	return hex.EncodeToString(sum[:8])
}

// ShouldBootstrap reports whether self should bootstrap the cluster, and with which voters. all must include self.
//
// At most one node may ever bootstrap. It is the node with the lowest ID, and only when at least expect candidates are
// present, they all expect the same number and see the same members, and no node has raft state or a cluster ID.
func ShouldBootstrap(self BootstrapCandidate, all []BootstrapCandidate, expect int) (voters []string, ok bool) {
	if expect < 1 || self.Client {
		return nil, false
	}

	for _, c := range all {
		if c.ClusterID != "" || !c.NoState {
			return nil, false
		}
		if c.Client {
			continue
		}
		if c.Expect != expect || c.MemberDigest != self.MemberDigest {
			return nil, false
		}
		voters = append(voters, c.ID)
	}

	slices.Sort(voters)
	voters = slices.Compact(voters)
	if len(voters) < expect || voters[0] != self.ID {
		return nil, false
	}

	n := VotersFor(len(voters))
	for ExpectTooLow(expect, n) {
		n = VotersFor(n - 1)
	}
	return voters[:n], true
}

// ExpectTooLow reports whether expect nodes are at most half of the given number of voters. They could then lose their data
// and bootstrap a second cluster, while the other voters keep their quorum. A node with an expect of 0 never bootstraps.
func ExpectTooLow(expect, voters int) bool { return expect > 0 && 2*expect <= min(voters, MaxVoters) }
