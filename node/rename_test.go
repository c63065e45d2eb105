//go:build !race

package node

import (
	"testing"
	"time"
)

// Not for the race detector: when the address of a member changes, raft 1.7.3 writes it under a lock and reads the id beside it without
// one (replication.go, updateLastAppended). The id is the same before and after.
func TestNodeRenameIsReplicated(t *testing.T) {
	runSim(t, func(w *simCluster) {
		all := w.startReady(3, withDisk)
		all[0].stop()
		all[0].cfg.Node, all[0].cfg.Cluster.Node = "other", "other"
		all[0].start()
		w.eventually(20*time.Second, "the log has the new name", func() bool {
			for _, b := range all {
				if n := b.running(); n.control.Name(all[0].id) != "other" || n.cache.Name(all[0].id) != "other" {
					return false
				}
			}
			return w.voters(all...) == 3
		})
	})
}
