package node

import (
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/cohortd/cohort/cachefsm"
	"github.com/cohortd/cohort/internal/cluster"
	"github.com/cohortd/cohort/internal/clusterhealth"
)

// rebuildProblems returns a health problem for each member that must be rebuilt.
func (n *Node) rebuildProblems() (problems []clusterhealth.Problem) {
	causes := n.cache.AwaitingRebuild()
	maps.Copy(causes, n.control.AwaitingRebuild())
	for _, id := range slices.Sorted(maps.Keys(causes)) {
		problems = append(problems, clusterhealth.Problem{
			Kind: clusterhealth.RebuildRequired, Node: n.nodeName(id), Cause: n.nodeName(id) + " must be rebuilt: " + causes[id],
			Remedy: "move the node's data directory away and start it again; see docs/recovery.md",
		})
	}
	return problems
}

// markIfStale marks the data directory if err reports that it is from before an earlier start. Otherwise the node could
// start with it later, while the peers that know are down. It returns the error for Run.
func (n *Node) markIfStale(err error) error {
	var stale *cluster.StaleDataDirError
	if !errors.As(err, &stale) || n.deps.Memory {
		return err
	}
	cause := fmt.Sprintf("its data directory is out of date: it records %d starts, but %s has seen %d", stale.Starts, stale.Peer, stale.PeerStarts)
	return errors.Join(&cachefsm.RebuildError{Dir: n.cfg.Data, Cause: cause}, cachefsm.WriteRebuildMarker(n.cfg.Data, cause))
}
