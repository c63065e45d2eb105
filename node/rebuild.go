package node

import (
	"errors"
	"fmt"

	"github.com/cohortd/cohort/cachefsm"
	"github.com/cohortd/cohort/internal/cluster"
)

// markIfStale marks the data directory if err reports that it is from before an earlier start. Otherwise the node could
// start with it later, while the peers that know are down. It returns the error for Run.
func (n *Node) markIfStale(err error) error {
	var stale *cluster.StaleDataDirError
	if !errors.As(err, &stale) || n.deps.Memory {
		return err
	}
	cause := fmt.Sprintf("its data directory is out of date: it records %d starts, but %s has seen %d",
		stale.Starts, stale.Peer, stale.PeerStarts)
	return errors.Join(&cachefsm.RebuildError{Dir: n.cfg.Data, Cause: cause}, cachefsm.WriteRebuildMarker(n.cfg.Data, cause))
}
