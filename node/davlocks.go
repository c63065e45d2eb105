package node

import (
	"context"
	"errors"

	"github.com/cohortd/cohort/internal/cluster"
	"github.com/cohortd/cohort/internal/webdav/lock"
)

// openLockService has locks of shares hold on all nodes, this one's shares or not: it may lead.
func (n *Node) openLockService() {
	if n.cluster == nil {
		return
	}
	n.locks.Join(lock.ClusterDeps{Group: n.cache, Table: n.lockState, Call: n.callLockService, Clock: n.deps.Clock, Log: n.log.With("part", "webdav")})
	n.cluster.Handle(lockFrame, n.locks.Answer)
}

func (n *Node) callLockService(ctx context.Context, to string, request []byte) ([]byte, error) {
	b, err := n.cluster.Call(ctx, to, lockFrame, request)
	if errors.Is(err, cluster.ErrNoHandler) {
		return nil, lock.ErrOutdated
	}
	return b, err
}
