package store

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
)

// GuardedSnapshots returns the snapshot store for a running raft. It rejects outdated snapshots, and times out stalled
// transfers because raft reads an incoming snapshot to the end before it does anything else, even vote.
func (st *Store) GuardedSnapshots(idleTimeout time.Duration, closeInbound func()) raft.SnapshotStore {
	return guardedSnapshotStore{SnapshotStore: st.Snapshots, idleTimeout: idleTimeout, closeInbound: closeInbound, disk: st}
}

type guardedSnapshotStore struct {
	raft.SnapshotStore
	idleTimeout  time.Duration
	closeInbound func() // closes all inbound raft connections
	disk         *Store
}

// Create starts a snapshot, unless it is older than the latest one. Such a snapshot comes from an abandoned connection,
// and raft would roll back to it although the entries that follow it have been compacted.
func (s guardedSnapshotStore) Create(
	v raft.SnapshotVersion, index, term uint64, c raft.Configuration, at uint64, trans raft.Transport,
) (raft.SnapshotSink, error) {
	if all, err := s.List(); err == nil && len(all) > 0 && index < all[0].Index {
		s.closeInbound()
		return nil, fmt.Errorf("snapshot at index %d is older than the latest snapshot at index %d", index, all[0].Index)
	}
	sink, err := s.SnapshotStore.Create(v, index, term, c, at, trans)
	return &guardedSnapshotSink{sink, s, raft.SnapshotMeta{Index: index, Term: term}}, err
}

// ErrShuttingDown aborts a snapshot after RaftStopping.
var ErrShuttingDown = errors.New("raft group is shutting down")

// guardedSnapshotSink is the raft.SnapshotSink of a guardedSnapshotStore.
type guardedSnapshotSink struct {
	raft.SnapshotSink
	store guardedSnapshotStore
	meta  raft.SnapshotMeta
}

// Close completes the snapshot and records it as the latest.
func (s *guardedSnapshotSink) Close() error {
	err := s.SnapshotSink.Close()
	for latest := &s.store.disk.latestSnapshot; err == nil; { // a local snapshot may finish after a newer one was received
		if last := latest.Load(); (last != nil && last.Index > s.meta.Index) || latest.CompareAndSwap(last, &s.meta) {
			break
		}
	}
	return err
}

// Write writes part of a locally taken snapshot, and fails once the group is shutting down. A large snapshot would
// otherwise delay the shutdown until leases expire.
func (s *guardedSnapshotSink) Write(b []byte) (int, error) {
	if s.store.disk.shuttingDown.Load() {
		return 0, ErrShuttingDown
	}

	n, err := s.SnapshotSink.Write(b)
	s.meta.Size += int64(n)
	return n, err
}

// Cancel discards the partial snapshot and frees its disk space at once. raft's own Cancel syncs the file first, and
// leaves it behind if the disk is full.
func (s *guardedSnapshotSink) Cancel() error {
	if s.store.disk.o.Dir == "" {
		return s.SnapshotSink.Cancel()
	}
	partial := filepath.Join(s.store.disk.o.Dir, "snapshots", s.ID()+".tmp", "state.bin")
	_ = os.Truncate(partial, 0) // best effort: the file is removed below
	_ = s.SnapshotSink.Cancel() // fails if the disk is full, the usual reason to cancel
	return s.store.disk.removePartialSnapshots(s.ID())
}

// ReadFrom copies a snapshot that is received from the leader. If the sender stalls for idleTimeout, its connection is
// closed.
func (s *guardedSnapshotSink) ReadFrom(r io.Reader) (int64, error) {
	idleTimer := time.AfterFunc(s.store.idleTimeout, s.store.closeInbound)
	defer idleTimer.Stop()

	n, err := io.Copy(s.SnapshotSink, ReaderFunc(func(b []byte) (int, error) {
		idleTimer.Reset(s.store.idleTimeout)
		defer idleTimer.Stop() // time spent writing to the local disk does not count
		return r.Read(b)
	}))
	s.meta.Size += n
	return n, err
}

// ReaderFunc is an io.Reader that calls a function.
type ReaderFunc func([]byte) (int, error)

func (f ReaderFunc) Read(b []byte) (int, error) { return f(b) }

// memorySnapshotStore keeps the latest complete snapshot in memory. raft.InmemSnapshotStore replaces the old snapshot
// as soon as a new one is created, so an interrupted transfer would leave no readable snapshot.
type memorySnapshotStore struct {
	last atomic.Pointer[raft.InmemSnapshotStore]
}

// NewMemorySnapshots returns an empty snapshot store in memory.
func NewMemorySnapshots() raft.SnapshotStore {
	m := new(memorySnapshotStore)
	m.last.Store(raft.NewInmemSnapshotStore())
	return m
}

// Create starts a snapshot, which becomes the latest when its sink is closed.
func (m *memorySnapshotStore) Create(
	v raft.SnapshotVersion, index, term uint64, c raft.Configuration, at uint64, trans raft.Transport,
) (raft.SnapshotSink, error) {
	next := raft.NewInmemSnapshotStore()
	sink, err := next.Create(v, index, term, c, at, trans)
	return &memorySnapshotSink{SnapshotSink: sink, store: m, next: next}, err
}

// List returns the latest snapshot, if there is one.
func (m *memorySnapshotStore) List() ([]*raft.SnapshotMeta, error) { return m.last.Load().List() }

// Open opens the latest snapshot for reading.
func (m *memorySnapshotStore) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	return m.last.Load().Open(id)
}

type memorySnapshotSink struct {
	raft.SnapshotSink // its Cancel is a no-op, so the previous snapshot stays the latest
	store             *memorySnapshotStore
	next              *raft.InmemSnapshotStore
}

// Close makes the snapshot the latest one.
func (s *memorySnapshotSink) Close() error {
	if err := s.SnapshotSink.Close(); err != nil {
		return err
	}
	s.store.last.Store(s.next)
	return nil
}
