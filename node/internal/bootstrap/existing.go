package bootstrap

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/cohortd/cohort/cachefsm"
	"github.com/cohortd/cohort/internal/sys/atomicfile"
)

// seenFile contains the ID of the last cluster that the node saw in gossip, as one line. It exists only until the node
// has joined a cluster. It prevents a bootstrap after a restart, but does not restrict which cluster the node joins.
const seenFile = "seen-cluster"

// Load reads what an earlier run has learned about an existing cluster. Call it before the node contacts its peers.
func (b *Bootstrapper) Load() error {
	if b.Memory || b.Identity.ClusterID != "" {
		return nil
	}

	data, err := os.ReadFile(filepath.Join(b.Dir, seenFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}

	id := strings.TrimSpace(string(data))
	b.seen.Store(&id)
	if b.Control.HasState() || b.Cache.HasState() { // the node stopped after its first raft message
		return b.join(id)
	}
	return nil
}

// noteExistingCluster records the cluster of the other nodes, if this node has none.
//
// The raft groups add a node independently, and only the control group replicates the cluster ID. A node therefore
// takes the ID from the leader of either group, so that no other cluster accepts it with that group's log.
func (b *Bootstrapper) noteExistingCluster() error {
	if b.Identity.ClusterID != "" {
		return nil
	}

	alive := b.Alive()
	for _, g := range []*cachefsm.Group{b.Control, b.Cache} {
		if id := alive[g.Leader()].Meta.ClusterID; id != "" {
			return b.join(id)
		}
	}

	for _, member := range slices.Sorted(maps.Keys(alive)) {
		if id := alive[member].Meta.ClusterID; id != "" {
			return b.recordSeen(id)
		}
	}
	return nil
}

func (b *Bootstrapper) recordSeen(id string) error {
	// Once there is raft state, it belongs to the cluster that was seen first.
	if seen := b.seen.Load(); seen != nil && (*seen == id || !b.Control.IsEmpty() || !b.Cache.IsEmpty()) {
		return nil
	}
	b.seen.Store(&id)
	if b.Memory {
		return nil
	}
	if err := atomicfile.Write(filepath.Join(b.Dir, seenFile), []byte(id+"\n")); err != nil {
		return fmt.Errorf("record the existing cluster: %w", err)
	}
	return nil
}

// join stores the cluster ID in the node's identity.
func (b *Bootstrapper) join(id string) error {
	if err := b.Identity.SetClusterID(id); err != nil {
		return err
	}
	b.Log.Info("joined cluster", "cluster", id)
	if !b.Memory {
		_ = os.Remove(filepath.Join(b.Dir, seenFile)) // the file is ignored from now on
	}
	return nil
}
