package clusterhealth

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cohortd/cohort/internal/cluster"
	"github.com/cohortd/cohort/internal/host"
)

// ForeignCluster means that a join address belongs to another cluster with the same secret. A voter reports it while it has
// a cluster.ForeignRecord. A client reports it while it has no leader, as when it has kept its data through a recovery.
var ForeignCluster = host.DefineProblem("foreign-cluster", host.Degrades)

// foreignSilentAfter is the age at which another cluster's last answer is no longer current. It exceeds a join round that
// waits for a silent address.
const foreignSilentAfter = 10 * time.Second

// foreignClusterSource returns the source of ForeignCluster.
func (m *Monitor) foreignClusterSource(c *cluster.Cluster) func() []host.Problem {
	return func() []host.Problem {
		status := c.VoterStatus()
		if status.IsVoter || !c.Self().Meta.Client {
			return foreignProblemsOfVoter(c.ForeignRecords(), status.Voters, c.Yields())
		}
		if m.isLeaderless() {
			return foreignProblemsOfClient(c.JoinFailures())
		}
		return nil
	}
}

// foreignProblemsOfVoter describes the records of a node whose own cluster has the given number of voters. The remedy leaves the
// choice of a cluster to the operator, because the smaller one can have the data that matters.
func foreignProblemsOfVoter(records []cluster.ForeignRecord, voters int, yields bool) []host.Problem {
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

	effect := "this node does not yield, so singletons can run twice"
	if yields {
		effect = "this node yields, so it grants no new lease or lock and adds no member"
	}
	return []host.Problem{{
		Kind: ForeignCluster,
		Cause: fmt.Sprintf("another cluster with the same secret is at %s; voters: %d there, %d here; %s; limits are counted separately",
			host.ListNames(places), theirs, voters, effect),
		Remedy: "choose the cluster to keep, stop all other nodes, and empty their data directories before they start again; " +
			"if their machines are off, restart each node that reports this; if both clusters are intended, correct cluster-join",
	}}
}

// foreignProblemsOfClient describes the join failures of a client that has no leader.
func foreignProblemsOfClient(failures []cluster.JoinFailure) []host.Problem {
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
