//go:build !race

package node

import (
	"testing"
	"time"
)

// This test is excluded under the race detector. When a member's address changes, raft 1.7.3 writes it under a lock but
// reads the adjacent ID without one (updateLastAppended in replication.go). The race is harmless, because the ID does
// not change.
func TestNodeRenameIsReplicated(t *testing.T) {
	runSim(t, func(w *simCluster) {
		all := w.startReady(3, withDisk)
		all[0].stop()
		all[0].cfg.Node, all[0].cfg.Cluster.Node = "other", "other"
		all[0].start()
		w.eventually(20*time.Second, "the log has the new name", func() bool {
			for _, b := range all {
				if n := b.running(); n.control.MemberName(all[0].id) != "other" || n.cache.MemberName(all[0].id) != "other" {
					return false
				}
			}
			return w.voters(all...) == 3
		})
	})
}
