package node

import (
	"encoding/hex"
	"fmt"
	"time"

	"github.com/cohortd/cohort/cachefsm"
	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/internal/health/statedigest"
)

// openDigestChecker connects both raft groups to the comparison of state digests.
func (n *Node) openDigestChecker() {
	if n.cluster == nil {
		return
	}
	n.digests = &statedigest.Checker{
		Version:   fmt.Sprintf("%s protocol %d", n.deps.Version, protocol), // development builds may share a version
		Replicas:  map[string]statedigest.Replica{"control": digestReplica{n.control}, "cache": digestReplica{n.cache}},
		LeaseWait: lord.Defaults().ExpiryWait(),
	}
	for _, l := range n.cfg.Legions {
		n.digests.LeaseWait = max(n.digests.LeaseWait, l.Timing.ExpiryWait())
	}
	n.digests.Register(n.host)
}

func (n *Node) recordRollback(r cachefsm.Rollback) {
	if n.digests.RecordRollback(r) {
		n.log.Error("disk was rolled back; granting no leases until a majority of the voters has the same state", "peer", r.Name)
	}
}

// grantsSuspended reports whether this node's lease table is in doubt after a rollback.
func (n *Node) grantsSuspended() bool { return n.control.UnresolvedRollback() != nil }

// locksSuspended is like grantsSuspended, but also waits for the longer leases that the other history may have granted.
func (n *Node) locksSuspended(leaseWait time.Duration) bool {
	return n.grantsSuspended() || (n.digests != nil && n.digests.LeasesDifferedWithin(leaseWait))
}

// digestReplica adapts a raft group to the interface of the digest checker.
type digestReplica struct{ *cachefsm.Group }

func (r digestReplica) Digests() (all []statedigest.Digest) {
	for _, d := range r.Group.Digests() {
		all = append(all, statedigest.Digest{Index: d.Index, Sum: hex.EncodeToString(d.Sum[:])})
	}
	return all
}
