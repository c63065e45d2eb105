package node

import (
	"encoding/hex"
	"fmt"

	"github.com/cohortd/cohort/cachefsm"
	"github.com/cohortd/cohort/internal/health/statedigest"
)

// openDigestChecker connects both raft groups to the comparison of state digests.
func (n *Node) openDigestChecker() {
	if n.cluster == nil {
		return
	}
	n.digests = &statedigest.Checker{
		Version:  fmt.Sprintf("%s protocol %d", n.deps.Version, protocol), // development builds may share a version
		Replicas: map[string]statedigest.Replica{"control": digestReplica{n.control}, "cache": digestReplica{n.cache}},
	}
	n.digests.Register(n.host)
	n.clusterHealth.AddSource(n.digests.Problems)
}

// digestReplica adapts a raft group to the interface of the digest checker.
type digestReplica struct{ *cachefsm.Group }

func (r digestReplica) Digests() (all []statedigest.Digest) {
	for _, d := range r.Group.Digests() {
		all = append(all, statedigest.Digest{Index: d.Index, Sum: hex.EncodeToString(d.Sum[:])})
	}
	return all
}
