package node

import (
	"fmt"
	"slices"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/cluster"
	"github.com/cohortd/cohort/internal/health/clusterhealth"
	"github.com/cohortd/cohort/internal/host"
)

// voterStatus describes the control group to the cluster port, which compares it with other clusters.
func (n *Node) voterStatus() cluster.VoterStatus {
	voters, _ := n.control.Members()
	return cluster.VoterStatus{Voters: len(voters), IsVoter: slices.Contains(voters, n.id.ID), HasLeader: n.control.Leader() != ""}
}

// foreignCallerNotices names the nodes of other clusters that connect to this one, such as a restored spare.
func (n *Node) foreignCallerNotices() []api.Notice {
	if n.cluster == nil {
		return nil
	}
	return clusterhealth.ForeignCallerNotices(n.cluster.ForeignCallers())
}

// yields reports whether this node leaves the singletons to another cluster, which it has found or cannot rule out.
func (n *Node) yields() bool {
	return n.cluster != nil && (n.cluster.Yields() || n.bootstrap.AwaitsMajority())
}

// majorityProblems reports that the cluster awaits a majority. Only a voter does, because a node that joins may not know
// the current voters yet.
func (n *Node) majorityProblems() []host.Problem {
	if !n.bootstrap.AwaitsMajority() || !n.voterStatus().IsVoter {
		return nil
	}
	return []host.Problem{clusterhealth.MajorityProblem(n.bootstrap.RequiredVoters())}
}

// yieldReason returns why this node must assume that another cluster runs its singletons, or "".
func (n *Node) yieldReason() string {
	if n.cluster == nil {
		return ""
	}

	// Read this first: the round may record an answer and end between the two calls.
	waiting := n.cluster.AwaitsFirstRound()
	switch {
	case n.cluster.Yields():
		return "no lease is granted beside another cluster; see the problem foreign-cluster"
	case waiting:
		return "this node has just started, and waits for its join addresses to answer"
	}
	return ""
}

// suspensionReason returns why this node must propose no new lease or lock, or "" if it may.
func (n *Node) suspensionReason() string {
	if n.control.UnresolvedRollback() != nil {
		return "no lease is granted after a disk rollback; see the problem rollback-unresolved"
	}
	if reason := n.yieldReason(); reason != "" {
		return reason
	}
	if n.bootstrap.AwaitsMajority() { // members must still be added, so this is no part of yieldReason
		return "no lease is granted until a majority of cluster-expect has joined; see the problem awaiting-majority"
	}
	return ""
}

func (n *Node) grantsSuspended() bool { return n.suspensionReason() != "" }

// additionsSuspended reports whether this node must not add or promote a member. A founder waits for the cluster ID,
// without which the new member could not tell its streams from those of another cluster.
func (n *Node) additionsSuspended() bool {
	return n.cluster.Self().Meta.ClusterID == "" || n.yieldReason() != ""
}

// checkSuccession returns an error if this node yields and is lord of one of the named legions, because no lord would follow.
func (n *Node) checkSuccession(legions []string) error {
	if !n.yields() {
		return nil
	}
	for _, l := range n.legions {
		if l.IsLord() && slices.Contains(legions, l.Name()) {
			return fmt.Errorf("legion %s would have no lord, because %s", l.Name(), n.suspensionReason())
		}
	}
	return nil
}

func (n *Node) legionNames() (names []string) {
	for _, l := range n.legions {
		names = append(names, l.Name())
	}
	return names
}
