package node

import (
	"context"

	"github.com/cohortd/cohort/internal/cluster"
	"github.com/cohortd/cohort/internal/webdav/lock"
)

// openDAVLockService connects the WebDAV lock service to the cache group. It does so even if this node has no shares,
// because any node may become the leader that grants write leases.
func (n *Node) openDAVLockService() {
	if n.cluster == nil {
		return
	}
	n.davLocks.SetDeps(lock.ClusterDeps{
		Group: n.cache,
		Table: n.davLockState,
		Call:  n.callDAVLockService,
		Clock: n.deps.Clock,
		Log:   n.log.With("component", "webdav"),
	})
	n.cluster.Handle(cluster.KindLocks, n.davLocks.HandleRPC)
}

func (n *Node) callDAVLockService(ctx context.Context, to string, request []byte) ([]byte, error) {
	return n.cluster.Call(ctx, to, cluster.KindLocks, request)
}
