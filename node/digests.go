package node

import (
	"context"
	"encoding/hex"
	"fmt"

	"github.com/cohortd/cohort/cachefsm"
	"github.com/cohortd/cohort/internal/clusterhealth"
	"github.com/cohortd/cohort/internal/statedigest"
)

// openDigestChecker connects both raft groups to the comparison of state digests.
func (n *Node) openDigestChecker() {
	if n.cluster == nil {
		return
	}
	n.digests = &statedigest.Checker{
		ID:       n.id.ID,
		Version:  fmt.Sprintf("%s protocol %d", n.deps.Version, protocol), // development builds may share a version
		Replicas: map[string]statedigest.Replica{"control": digestReplica{n.control}, "cache": digestReplica{n.cache}},
		Call: func(ctx context.Context, id string, request []byte) ([]byte, error) {
			return n.cluster.Call(ctx, id, digestFrame, request)
		},
	}
	n.cluster.Handle(digestFrame, n.digests.Handle)
	n.clusterHealth.AddSource(n.digestProblems)
}

func (n *Node) digestProblems() (problems []clusterhealth.Problem) {
	for _, d := range n.digests.Differences() {
		p := clusterhealth.Problem{
			Kind: clusterhealth.StateDiffers, Node: n.nodeName(d.Node), Subject: d.Group,
			Cause:  fmt.Sprintf("the state of raft group %s differs from that of the majority at index %d", d.Group, d.Index),
			Remedy: "check the node's memory and disk, move its data directory away, and start it again",
		}
		if !d.Outvoted {
			p.Cause = fmt.Sprintf("the state of raft group %s differs from that of %s at index %d, and no majority agrees with either", d.Group, n.nodeName(d.Other), d.Index)
			p.Remedy = "start all voters with the same version; if the problem remains, choose one node to keep and rebuild the other"
		}
		problems = append(problems, p)
	}
	return problems
}

// digestReplica adapts a raft group to the interface of the digest checker.
type digestReplica struct{ *cachefsm.Group }

func (r digestReplica) Digests() (all []statedigest.Digest) {
	for _, d := range r.Group.Digests() {
		all = append(all, statedigest.Digest{Index: d.Index, Sum: hex.EncodeToString(d.Sum[:])})
	}
	return all
}
