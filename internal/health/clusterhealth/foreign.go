package clusterhealth

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/cluster"
	"github.com/cohortd/cohort/internal/host"
)

// ForeignCluster means that a join address belongs to another cluster with the same secret. A node reports it while it has
// a cluster.ForeignRecord. A client without a leader reports any current rejection instead, as when it has kept its data
// through a recovery.
var ForeignCluster = host.DefineProblem("foreign-cluster", host.Degrades)

// foreignSilentAfter is the age at which another cluster's last answer is no longer current. It exceeds a join round that
// waits for a silent address.
const foreignSilentAfter = 10 * time.Second

// foreignClusterSource returns the source of ForeignCluster.
func (m *Monitor) foreignClusterSource(c *cluster.Cluster) func() []host.Problem {
	return func() []host.Problem {
		status := c.VoterStatus()
		if status.IsVoter || !c.Self().Meta.Client {
			return foreignProblemsOfVoter(c.Self().Name, c.ForeignRecords(), status, c.Yields())
		}
		if m.isLeaderless() {
			return foreignProblemsOfLeaderlessClient(c.JoinFailures())
		}
		return foreignProblemsOfClient(c.ForeignRecords())
	}
}

// foreignProblemsOfVoter describes the records of the node with the name self. The remedy leaves the
// choice of a cluster to the operator, because the smaller one can have the data that matters.
func foreignProblemsOfVoter(self string, records []cluster.ForeignRecord, status cluster.VoterStatus, yields bool) []host.Problem {
	if len(records) == 0 {
		return nil
	}

	var answering, places []string
	theirs := 0
	for _, r := range records {
		theirs = max(theirs, r.Voters)
		if r.Age < foreignSilentAfter {
			answering = append(answering, r.Addr)
		} else {
			places = append(places, fmt.Sprintf("%s (last answered %v ago)", r.Addr, r.Age.Round(time.Second)))
		}
	}
	if len(answering) > 0 {
		places = slices.Insert(places, 0, host.ListNames(answering)+" (answering now)")
	}

	effect := self + " does not yield, so singletons can run twice"
	switch {
	case yields:
		effect = self + " yields, so it grants no new lease or lock and adds no member"
	case !status.HasLeader:
		effect = self + " does not yield, but has no quorum, so the other cluster may have replaced its own"
	}
	return []host.Problem{{
		Kind: ForeignCluster,
		Cause: fmt.Sprintf("another cluster with the same secret is at %s; voters: %d there, %d here; %s; limits are counted separately",
			host.ListNames(places), theirs, status.Voters, effect),
		Remedy: "choose the cluster to keep, stop the nodes of the other one, and move their data directories away; " +
			"if you know that their machines are off, restart each node that reports this; " +
			"if both clusters are intended, correct cluster-join",
	}}
}

// foreignProblemsOfClient describes the records of a client that has a leader.
func foreignProblemsOfClient(records []cluster.ForeignRecord) []host.Problem {
	if len(records) == 0 {
		return nil
	}

	var addrs []string
	for _, r := range records {
		addrs = append(addrs, r.Addr)
	}
	return []host.Problem{{
		Kind:  ForeignCluster,
		Cause: "the client also lists another cluster at " + host.ListNames(addrs) + ", which counts its limits separately",
		Remedy: "list only one cluster in the client's cluster-join, and reload it; " +
			"if it has joined the wrong cluster, also stop it, empty its data directory and start it again; " +
			"if the other cluster's machines are off, restart the client",
	}}
}

// foreignProblemsOfLeaderlessClient describes the join failures of a client that has no leader.
func foreignProblemsOfLeaderlessClient(failures []cluster.JoinFailure) []host.Problem {
	var addrs []string
	for _, failure := range failures {
		if errors.As(failure.Err, new(*cluster.ForeignClusterError)) {
			addrs = append(addrs, failure.Addr)
		}
	}
	if len(addrs) == 0 {
		return nil
	}

	// The texts name no client, so that an incident merges the problems of all clients.
	slices.Sort(addrs)
	return []host.Problem{{
		Kind:  ForeignCluster,
		Cause: "the client has no leader and is rejected by another cluster at " + host.ListNames(addrs) + ", so its limits are not exact",
		Remedy: "after a recovery or a restore, stop the client, empty its data directory and start it again; " +
			"otherwise correct cluster-join",
	}}
}

// ForeignCallerNotices describes the result of cluster.ForeignCallers. It does not advise stopping or emptying a node,
// because a caller may belong to the cluster that matters.
func ForeignCallerNotices(callers []string) []api.Notice {
	if len(callers) == 0 {
		return nil
	}
	return []api.Notice{{
		Kind: "foreign-node",
		Message: "another cluster with the same secret connects from " + host.ListNames(callers) +
			"; it counts its limits separately, and can run the same singletons; run `cohort status` there",
	}}
}

// deferToForeignCluster replaces the remedies of the problems that yielding causes.
func (a *assessment) deferToForeignCluster() {
	mayYield := func(p api.Problem) bool {
		// A client that can never be lord holds back no lease and no new member.
		isNeeded := slices.ContainsFunc(a.nodes, func(o observed) bool { return o.Name == p.Node && !o.isReplaceable() })
		return host.ProblemKind(p.Kind) == ForeignCluster && (isNeeded || p.Node == a.self.Name)
	}
	if !slices.ContainsFunc(a.problems, mayYield) {
		return
	}

	for i, p := range a.problems {
		switch host.ProblemKind(p.Kind) {
		case NoLord, NodeJoining, NoCluster:
			a.problems[i].Remedy = "resolve foreign-cluster first"
		}
	}
}
