package node

import (
	"cmp"
	"context"
	"slices"

	"github.com/cohortd/cohort/internal/cluster"
	"github.com/cohortd/cohort/internal/clusterhealth"
	"github.com/cohortd/cohort/legion"
)

// legionKeysFrame requests the key IDs of a node's legions.
const legionKeysFrame cluster.FrameKind = 39

// openPeerChecks reports wrong secrets and blocked protocols as health problems. It needs the cluster and the legions.
func (n *Node) openPeerChecks() {
	n.legionSecrets = &legion.SecretChecker{
		Self: n.id.ID, Keys: map[string]legion.KeyIDs{}, Peers: legionPeers{n},
		Request: func(ctx context.Context, node string) ([]byte, error) {
			return n.cluster.Call(ctx, node, legionKeysFrame, nil)
		},
	}
	for _, l := range n.legions {
		n.legionSecrets.Keys[l.Name()] = l.KeyIDs()
	}
	n.cluster.Handle(legionKeysFrame, n.legionSecrets.HandleRequest)
	n.clusterHealth.AddSource(n.legionSecretProblems)
	n.clusterHealth.AddSource(n.peerProblems)
}

func (n *Node) legionSecretProblems() (problems []clusterhealth.Problem) {
	for _, l := range n.legions {
		different, same := n.legionSecrets.Result(l.Name())
		f := clusterhealth.PeerFault{Kind: clusterhealth.LegionSecretMismatch, Legion: l.Name(), Self: n.cfg.Node, Peers: different, Working: same}
		problems = append(problems, f.Problems()...)
	}
	return problems
}

func (n *Node) peerProblems() (problems []clusterhealth.Problem) {
	faults, working := n.cluster.PeerFaults(), 0
	for id, m := range n.aliveMembers() {
		if id != n.id.ID && !slices.ContainsFunc(faults, func(f cluster.PeerFault) bool { return f.Addr == m.Addr }) {
			working++
		}
	}
	for _, k := range []struct {
		fault   cluster.FaultKind
		problem clusterhealth.Kind
	}{
		{cluster.SecretMismatch, clusterhealth.ClusterSecretMismatch},
		{cluster.UDPBlocked, clusterhealth.UDPBlocked},
		{cluster.TCPBlocked, clusterhealth.TCPBlocked},
		{cluster.InboundTCPFault, clusterhealth.TCPBlocked},
	} {
		f := clusterhealth.PeerFault{Kind: k.problem, Self: n.cfg.Node, Working: working, Inbound: k.fault == cluster.InboundTCPFault}
		for _, fault := range faults {
			if fault.Kind == k.fault {
				f.Peers = append(f.Peers, cmp.Or(fault.Name, fault.Addr))
			}
		}
		problems = append(problems, f.Problems()...)
	}
	return problems
}

// runningVoters returns how many of the voters appear to be running. A peer with a different secret does not reveal
// its ID, and is assumed to be one of them.
func (n *Node) runningVoters(voters []string) (count int) {
	alive := n.aliveMembers()
	for _, id := range voters {
		if _, ok := alive[id]; ok {
			count++
		}
	}
	if n.cluster == nil {
		return count
	}
	for _, f := range n.cluster.PeerFaults() {
		if f.Kind == cluster.SecretMismatch {
			count++
		}
	}
	return min(count, len(voters))
}
