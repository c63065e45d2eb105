package node

import (
	"context"
	"encoding/hex"
	"fmt"

	"github.com/cohortd/cohort/cachefsm"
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
	n.digests.ReportTo(n.clusterHealth, n.nodeName)
}

// digestReplica adapts a raft group to the interface of the digest checker.
type digestReplica struct{ *cachefsm.Group }

func (r digestReplica) Digests() (all []statedigest.Digest) {
	for _, d := range r.Group.Digests() {
		all = append(all, statedigest.Digest{Index: d.Index, Sum: hex.EncodeToString(d.Sum[:])})
	}
	return all
}
