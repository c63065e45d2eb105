package cachefsm

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"

	"github.com/hashicorp/raft"

	"github.com/cohortd/cohort/cachefsm/internal/store"
	"github.com/cohortd/cohort/internal/sys/atomicfile"
)

// OfflineGroup gives access to the stored state of a raft group that is not running.
type OfflineGroup struct {
	o Options
	d *store.Store
}

// LogPosition describes the end of a group's stored log. Among surviving nodes, the one with the highest term, and then
// the highest index, has every write that was acknowledged while it was reachable.
type LogPosition struct {
	Index     uint64   `json:"index"`      // index of the last entry, committed or not
	Term      uint64   `json:"term"`       // term of the last entry
	Voters    []string `json:"voters"`     // names of the voters
	Nonvoters []string `json:"non_voters"` // names of the nonvoters
}

// OpenOffline opens the stores in o.Dir. It uses only the options Name, ID, Dir, StateMachine and Log.
func OpenOffline(o Options) (*OfflineGroup, error) {
	o.setDefaults()
	if _, err := os.Stat(filepath.Join(o.Dir, "term.db")); err != nil {
		return nil, fmt.Errorf("no raft state in %s: %w", o.Dir, err)
	}
	if path := store.Missing(o.Dir); path != "" { // opening would create it, and the node could then start
		return nil, fmt.Errorf("%s is missing; use another node's data directory, or restore a backup", path)
	}
	st, err := store.Open(o.storeOptions())
	if err != nil {
		return nil, fmt.Errorf("open raft state of group %s: %w", o.Name, err)
	}
	return &OfflineGroup{o, st}, nil
}

// Close closes the stores.
func (g *OfflineGroup) Close() error { return g.d.Close() }

// LogPosition returns the last log position and the membership. The index of an empty group is 0. It
// modifies nothing.
func (g *OfflineGroup) LogPosition() (LogPosition, error) {
	s, c, err := g.readPosition()
	s.Voters = []string{}
	s.Nonvoters = []string{}
	if err != nil {
		return s, fmt.Errorf("read group %s: %w", g.o.Name, err)
	}

	for _, m := range c.Servers {
		nodeName := nameFromAddress(m.Address)
		if nodeName == "" {
			nodeName = string(m.ID)
		}
		if m.Suffrage == raft.Voter {
			s.Voters = append(s.Voters, nodeName)
		} else {
			s.Nonvoters = append(s.Nonvoters, nodeName)
		}
	}

	slices.Sort(s.Voters)
	slices.Sort(s.Nonvoters)
	return s, nil
}

// readPosition finds the last entry and the last configuration in the newest snapshot and the log that follows it.
func (g *OfflineGroup) readPosition() (s LogPosition, c raft.Configuration, err error) {
	snapshots, err := g.d.Snapshots.List()
	if err != nil {
		return s, c, err
	}

	if len(snapshots) > 0 {
		s.Index = snapshots[0].Index
		s.Term = snapshots[0].Term
		c = snapshots[0].Configuration
	}

	last, err := g.d.LastIndex()
	if err != nil {
		return s, c, err
	}

	for i := s.Index + 1; i <= last; i++ {
		var l raft.Log
		if err := g.d.LogStore.GetLog(i, &l); err != nil {
			return s, c, fmt.Errorf("entry %d: %w", i, err)
		}
		s.Index = l.Index
		s.Term = l.Term
		if l.Type == raft.LogConfiguration {
			c = raft.DecodeConfiguration(l.Data)
		}
	}
	return s, c, nil
}

// IsMember reports whether this node is in the last stored configuration. If it is not, it has not received the log up
// to its own addition, or it was removed.
func (g *OfflineGroup) IsMember() (bool, error) {
	_, c, err := g.readPosition()
	return slices.ContainsFunc(c.Servers, func(s raft.Server) bool { return string(s.ID) == g.o.ID }), err
}

// InitIfEmpty gives a group without a log or a snapshot one entry that has no effect, so that Recover accepts it.
func (g *OfflineGroup) InitIfEmpty() error {
	s, _, err := g.readPosition()
	if err == nil && s.Index == 0 {
		err = g.d.LogStore.StoreLog(&raft.Log{Index: 1, Term: 1, Type: raft.LogNoop})
	}
	if err != nil {
		return fmt.Errorf("initialize group %s: %w", g.o.Name, err)
	}
	return nil
}

// Recover makes this node the only member of the group, after a majority of the voters was permanently lost. All stored
// entries are applied, even uncommitted ones. If cluster is not empty, it becomes the new cluster ID. If first is not
// empty, that op is applied before any new one. Recover is atomic and may be repeated.
func (g *OfflineGroup) Recover(cluster string, first []byte) error {
	err := g.recover(cluster, first)
	if err != nil {
		return fmt.Errorf("recover group %s: %w", g.o.Name, err)
	}
	return nil
}

func (g *OfflineGroup) recover(cluster string, first []byte) error {
	s, c, err := g.readPosition()
	if err != nil {
		return err
	}

	if s.Index == 0 {
		return errors.New("the raft log is empty and there is no snapshot")
	}

	nodeName := g.o.ID
	for _, m := range c.Servers {
		if string(m.ID) == g.o.ID && nameFromAddress(m.Address) != "" {
			nodeName = nameFromAddress(m.Address)
		}
	}

	f := newFSM(g.o.StateMachine)
	if _, err := replayStore(context.Background(), g.d, f); err != nil {
		return err
	}

	f.beginCluster(s.Index, cluster, first)
	if err := saveSnapshot(g.d.Snapshots, f, s.Index, s.Term, singleVoterConfig(g.o.ID, nodeName)); err != nil {
		return err
	}

	// The snapshot replaces the log, whose entries have the old membership.
	firstIndex, err := g.d.LogStore.FirstIndex()
	if err != nil || firstIndex == 0 {
		return err
	}
	return g.d.LogStore.DeleteRange(firstIndex, s.Index)
}

// singleVoterConfig returns a raft configuration with one voter.
func singleVoterConfig(id, nodeName string) raft.Configuration {
	return raft.Configuration{Servers: []raft.Server{{Suffrage: raft.Voter, ID: raft.ServerID(id), Address: serverAddress(id, nodeName)}}}
}

// beginCluster turns the state of an old cluster, whose last entry has the given index, into that of a new one. cluster and first
// are as for Recover.
func (f *fsm) beginCluster(index uint64, cluster string, first []byte) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if cluster != "" {
		f.cluster = cluster
	}
	if len(first) > 0 {
		f.state.Apply(index, f.at, first)
	}
}

// saveSnapshot stores the state of f as the first snapshot of a new cluster with the configuration c.
func saveSnapshot(snapshots raft.SnapshotStore, f *fsm, index, term uint64, c raft.Configuration) error {
	_, trans := raft.NewInmemTransport("") // only encodes the addresses
	sink, err := snapshots.Create(raft.SnapshotVersionMax, index, term, c, 1, trans)
	if err != nil {
		return err
	}
	return f.capture().Persist(sink)
}

// Restore creates a single-node group in o.Dir, which must not exist, from the data and index produced by Backup.
// cluster and first are as for Recover. It uses only the options Name, ID, Dir, StateMachine and Log.
func Restore(o Options, backup io.Reader, index uint64, cluster string, first []byte) error {
	o.setDefaults()
	if err := restore(&o, backup, index, cluster, first); err != nil {
		return fmt.Errorf("restore group %s: %w", o.Name, err)
	}
	return nil
}

func restore(o *Options, backup io.Reader, index uint64, cluster string, first []byte) error {
	f := newFSM(o.StateMachine)
	if err := f.restore(backup); err != nil {
		return err
	}

	index = max(index, 1)
	f.beginCluster(index, cluster, first)

	if err := os.MkdirAll(filepath.Dir(o.Dir), 0o700); err != nil {
		return err
	}
	if err := os.Mkdir(o.Dir, 0o700); err != nil {
		return err // never mix a backup with existing state
	}

	snapshots, err := store.OpenSnapshots(o.Dir, newRaftLogger(o.Log), nil) // no snapshot is read
	if err != nil {
		return err
	}

	// The new log starts after the snapshot, in term 1.
	if err := saveSnapshot(snapshots, f, index, 1, singleVoterConfig(o.ID, o.ID)); err != nil {
		return err
	}
	return atomicfile.SyncDir(o.Dir)
}
