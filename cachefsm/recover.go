package cachefsm

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"

	"github.com/hashicorp/raft"

	"github.com/cohortd/cohort/internal/atomicfile"
)

// Files are those of a group on which nothing runs.
type Files struct {
	o Options
	d *disk
}

// Standing is how far the files of a group go. Of several survivors the one with the greatest term, and among those with
// the greatest index, has every write that was answered while it could be reached.
type Standing struct {
	Index  uint64   `json:"index"`  // of the last entry, agreed on or not
	Term   uint64   `json:"term"`   // its term
	Voters []string `json:"voters"` // what they were called
	Others []string `json:"others"` // the same of members without a vote
}

// OpenFiles opens the files in o.Dir, of whichever kind the log is. Of o only Name, ID, Dir, Table and Log are used.
func OpenFiles(o Options) (*Files, error) {
	o.setDefaults()
	if _, err := os.Stat(filepath.Join(o.Dir, "term.db")); err != nil {
		return nil, fmt.Errorf("no node has run on %s: %w", o.Dir, err)
	}
	_, err := os.Stat(filepath.Join(o.Dir, "wal"))
	o.WAL = err == nil
	d, err := openDisk(o.Dir, o.WAL, newRaftLog(o.Log))
	if err != nil {
		return nil, fmt.Errorf("open the files of group %s: %w", o.Name, err)
	}
	return &Files{o, d}, nil
}

// Close closes the files.
func (f *Files) Close() error { return f.d.close() }

// Standing reads how far they go. Nothing is changed.
func (f *Files) Standing() (Standing, error) {
	s, c, err := f.standing()
	s.Voters, s.Others = []string{}, []string{}
	if err != nil {
		return s, fmt.Errorf("read group %s: %w", f.o.Name, err)
	}
	for _, m := range c.Servers {
		called := name(m.Address)
		if called == "" {
			called = string(m.ID)
		}
		if m.Suffrage == raft.Voter {
			s.Voters = append(s.Voters, called)
		} else {
			s.Others = append(s.Others, called)
		}
	}
	slices.Sort(s.Voters)
	slices.Sort(s.Others)
	return s, nil
}

// standing finds the last entry and the last configuration, in the newest snapshot and in the log behind it.
func (f *Files) standing() (s Standing, c raft.Configuration, err error) {
	snapshots, err := f.d.snapshots.List()
	if err != nil {
		return s, c, err
	}
	if len(snapshots) > 0 {
		s.Index, s.Term, c = snapshots[0].Index, snapshots[0].Term, snapshots[0].Configuration
	}
	last, err := f.d.logs.LastIndex()
	if err != nil {
		return s, c, err
	}
	for i := s.Index + 1; i <= last; i++ {
		var l raft.Log
		if err := f.d.logs.GetLog(i, &l); err != nil {
			return s, c, fmt.Errorf("entry %d: %w", i, err)
		}
		s.Index, s.Term = l.Index, l.Term
		if l.Type == raft.LogConfiguration {
			c = raft.DecodeConfiguration(l.Data)
		}
	}
	if s.Index == 0 {
		return s, c, errors.New("it holds nothing")
	}
	return s, c, nil
}

// Recover makes the group one of this node alone, for when most of its voters are gone for good. All entries count,
// those that no majority had confirmed too. What comes first is applied before anything else, and the group is of
// another cluster, unless they are empty. Interrupted, it has happened or not; it may be done again.
func (f *Files) Recover(cluster string, first []byte) error {
	err := f.recover(cluster, first)
	if err != nil {
		return fmt.Errorf("recover group %s: %w", f.o.Name, err)
	}
	return nil
}

func (f *Files) recover(cluster string, first []byte) error {
	s, c, err := f.standing()
	if err != nil {
		return err
	}
	called := f.o.ID
	for _, m := range c.Servers {
		if string(m.ID) == f.o.ID && name(m.Address) != "" {
			called = name(m.Address)
		}
	}
	m := &reborn{newMachine(f.o.Table), s.Index, cluster, first}
	_, trans := raft.NewInmemTransport(raft.ServerAddress(f.o.ID))
	return raft.RecoverCluster(raftConfig(&f.o, newRaftLog(f.o.Log)), m, f.d.logs, f.d.stable, f.d.snapshots, trans, only(f.o.ID, called))
}

// only is the configuration of a group of one.
func only(id, called string) raft.Configuration {
	return raft.Configuration{Servers: []raft.Server{{Suffrage: raft.Voter, ID: raft.ServerID(id), Address: address(id, called)}}}
}

// reborn is a machine that becomes that of another cluster once all old entries are in it.
type reborn struct {
	*machine
	index   uint64 // of the last old entry
	cluster string
	first   []byte
}

// Snapshot is called by raft when all is applied.
func (r *reborn) Snapshot() (raft.FSMSnapshot, error) {
	r.mu.Lock()
	if r.cluster != "" {
		r.machine.cluster = r.cluster
	}
	if len(r.first) > 0 {
		r.table.Apply(r.index, r.at, r.first)
	}
	r.mu.Unlock()
	return r.machine.Snapshot()
}

// Restore makes the files of a group of this node alone in o.Dir, where none may be, out of what Backup wrote at index.
// cluster and first are as for Recover. Of o only Name, ID, Dir, Table and Log are used. Whether the log is kept in bolt
// or in raft-wal is up to whoever opens the group.
func Restore(o Options, backup io.Reader, index uint64, cluster string, first []byte) error {
	o.setDefaults()
	if err := restore(&o, backup, index, cluster, first); err != nil {
		return fmt.Errorf("restore group %s: %w", o.Name, err)
	}
	return nil
}

func restore(o *Options, backup io.Reader, index uint64, cluster string, first []byte) error {
	m := &reborn{newMachine(o.Table), max(index, 1), cluster, first}
	if err := m.restore(backup); err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Dir(o.Dir), 0o700); err != nil {
		return err
	}
	if err := os.Mkdir(o.Dir, 0o700); err != nil {
		return err // it is there already: that would be two states
	}
	snapshots, err := raft.NewFileSnapshotStoreWithLogger(o.Dir, 2, newRaftLog(o.Log))
	if err != nil {
		return err
	}
	_, trans := raft.NewInmemTransport(raft.ServerAddress(o.ID))
	// A new log begins behind it, in its first term.
	sink, err := snapshots.Create(raft.SnapshotVersionMax, m.index, 1, only(o.ID, o.ID), 1, trans)
	if err != nil {
		return err
	}
	frozen, err := m.Snapshot()
	if err != nil {
		return errors.Join(err, sink.Cancel())
	}
	if err := frozen.Persist(sink); err != nil {
		return err
	}
	return atomicfile.Dir(o.Dir)
}
