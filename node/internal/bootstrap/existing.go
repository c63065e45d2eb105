package bootstrap

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/cohortd/cohort/cachefsm"
	"github.com/cohortd/cohort/internal/cluster"
	"github.com/cohortd/cohort/internal/sys/atomicfile"
)

// A node without a cluster ID can be added by several clusters at once, whose leaders would mix their logs on it. It
// therefore chooses the cluster of the first raft stream that has an ID, and refuses the streams of all others. The choice
// becomes the node's cluster ID with the first entry of either group. It lapses if the streams close before that.

// seenFile exists from the time that the node first sees a cluster until it has joined one, and prevents a bootstrap after
// a restart. Its one line is the ID of the chosen cluster, or is empty.
const seenFile = "seen-cluster"

// Load reads what an earlier run has learned about an existing cluster. Call it before the node contacts its peers.
func (b *Bootstrapper) Load() error {
	if b.Memory {
		return nil
	}
	if err := b.loadPeakVoters(); err != nil {
		return err
	}
	if b.Identity.ClusterID != "" {
		return nil
	}

	data, err := os.ReadFile(filepath.Join(b.Dir, seenFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}

	b.mu.Lock()
	defer b.mu.Unlock()
	b.seen.Store(true)
	b.chosen = strings.TrimSpace(string(data))
	return b.resolveChoice()
}

// AcceptStream implements cluster.StreamFilter for both raft groups. The choice is on disk when it returns.
func (b *Bootstrapper) AcceptStream(peer, clusterID string) (closed func(), ok bool) {
	if clusterID == "" { // the founders of a cluster commit its ID through raft
		return nil, true
	}

	b.mu.Lock()
	defer b.mu.Unlock()
	if own := b.Identity.Cluster(); own != "" {
		return nil, own == clusterID
	}

	if b.chosen == "" && b.mayChoose(peer, clusterID) {
		b.choiceErr = b.saveChoice(clusterID)
	}
	if b.chosen != clusterID {
		return nil, false
	}

	b.streams.Add(1)
	return func() { b.streams.Add(-1) }, true
}

// mayChoose reports whether the logs of a node without a choice can belong to the cluster of peer. Only a founder has
// entries then, and it recognizes its cluster by the other founders.
func (b *Bootstrapper) mayChoose(peer, clusterID string) bool {
	if !b.hasEntries() {
		return true
	}

	alive := b.Alive()
	isInCluster := func(id string) bool { return id == peer || alive[id].Meta.ClusterID == clusterID }
	return slices.ContainsFunc([]*cachefsm.Group{b.Control, b.Cache}, func(g *cachefsm.Group) bool {
		founders, _ := g.Members()
		return slices.ContainsFunc(founders, isInCluster)
	})
}

// LogOwner returns the ID of the cluster to which this node's raft logs belong, or "" if that is not known yet. It is safe
// for concurrent use.
func (b *Bootstrapper) LogOwner() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return cmp.Or(b.Identity.Cluster(), b.chosen)
}

func (b *Bootstrapper) hasEntries() bool { return b.Control.HasEntries() || b.Cache.HasEntries() }

// updateClusterID joins the chosen cluster, or the one whose ID the control group has committed. Until then it records
// that the other nodes have a cluster. It fails if committed differs from the choice or from the stored ID.
func (b *Bootstrapper) updateClusterID(committed string) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.choiceErr != nil {
		return b.choiceErr
	}
	if err := b.resolveChoice(); err != nil {
		return err
	}

	switch own := b.Identity.ClusterID; {
	case committed != "" && committed != own:
		return b.join(committed)
	case own == "" && !b.seen.Load() && b.othersHaveCluster():
		return b.saveChoice("")
	}
	return nil
}

// resolveChoice adopts the choice or lets it lapse, if either is due. The caller holds b.mu.
//
// It does not wait for the committed ID: the groups add a node independently, and only the control group replicates that ID.
func (b *Bootstrapper) resolveChoice() error {
	if b.chosen == "" {
		return nil
	}

	closed := b.streams.Load() == 0 // read before the logs, because an open stream can deliver an entry at any time
	switch {
	case b.hasEntries():
		return b.join(b.chosen)
	case closed:
		return b.saveChoice("")
	}
	return nil
}

// saveChoice writes seenFile with the ID of the chosen cluster, which may be empty. The caller holds b.mu.
func (b *Bootstrapper) saveChoice(id string) error {
	b.seen.Store(true)
	if !b.Memory {
		if err := atomicfile.Write(filepath.Join(b.Dir, seenFile), []byte(id+"\n")); err != nil {
			return fmt.Errorf("record the existing cluster: %w", err)
		}
	}
	b.chosen = id
	return nil
}

// join stores the cluster ID in the node's identity, and applies it to the cluster port. The caller holds b.mu.
func (b *Bootstrapper) join(id string) error {
	if err := b.Identity.SetClusterID(id); err != nil {
		return err
	}
	b.chosen = ""
	if b.Cluster != nil {
		b.Cluster.SetMeta(func(m *cluster.Meta) { m.ClusterID = id })
	}

	if !b.Memory {
		_ = os.Remove(filepath.Join(b.Dir, seenFile)) // the file is ignored from now on
	}
	return nil
}
