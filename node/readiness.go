package node

import (
	"github.com/cohortd/cohort/internal/health/readiness"
	"github.com/cohortd/cohort/internal/host"
)

// openReadiness connects the readiness monitor to the raft groups and the cluster port.
func (n *Node) openReadiness() {
	n.readiness = readiness.New(n.id.ID, n.cluster.SendDatagram, n.log.With("component", "readiness"))
	n.readiness.LeaderReported = n.clusterHealth.LeaderReported
	n.readiness.Add("control", n.control)
	n.readiness.Add("cache", n.cache)
	if n.cluster != nil {
		n.cluster.HandleDatagrams(n.readiness.Receive)
	}

	// A client that has joined stays ready across a reload.
	wasJoining, resumed := host.State(n.host, "client-joining", n.readiness.Joining)
	if n.isClient() && (wasJoining || !resumed) {
		n.readiness.RequireJoin(n.limiter, n.members.RecordJoin)
	}
}
