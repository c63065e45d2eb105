package cachefsm

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/cohortd/cohort/internal/damage"
)

// raftStorage wraps raft's log store and stable store (term and vote) to detect failed and stalled writes.
//
// After a failed write the contents of the disk are unknown, so nothing is retried: the group shuts down, and the next
// start reads what was persisted. Writes that succeeded earlier stay acknowledged, and a failed write is never
// acknowledged.
type raftStorage struct {
	logs             raft.LogStore
	stable           raft.StableStore
	snapshots        raft.SnapshotStore
	dir              string // directory of the stores; empty if they are in memory
	latestSnapshot   atomic.Pointer[raft.SnapshotMeta]
	voteTerm         uint64 // term of the vote that Set is about to store
	files            []io.Closer
	log              *slog.Logger
	firstNeededIndex func() uint64 // returns the first index that log compaction must keep for followers
	beforeWrite      func()        // Options.BeforeWrite

	opened       time.Time
	writeStart   atomic.Int64 // start of the write in progress, relative to opened; 0 if idle
	probeStart   atomic.Int64 // the same for the disk probe
	probeLatency atomic.Int64 // duration of the last disk probe; 0 if raft has written since
	latency      recentWriteLatency
	raftStarted  atomic.Bool // raft has started, so the calling goroutines are raft's
	shuttingDown atomic.Bool // raft is shutting down; its heartbeat handler may still write
	once         sync.Once
	failed       chan struct{}
	err          error
}

// openStorage opens the raft stores in dir, or in memory if dir is empty.
func openStorage(dir string, logger *raftLogger) (*raftStorage, error) {
	return openStorageFor(&Options{Dir: dir}, logger)
}

// openStorageFor is like openStorage. With o.RestoreInBackground a lease is waiting to be renewed, so it does not read
// the snapshot and the entries in advance.
func openStorageFor(o *Options, logger *raftLogger) (*raftStorage, error) {
	d := &raftStorage{failed: make(chan struct{}), opened: time.Now(), firstNeededIndex: func() uint64 { return math.MaxUint64 }}
	if o.Dir == "" {
		memory := raft.NewInmemStore()
		d.logs, d.stable, d.snapshots = memory, memory, newMemorySnapshotStore()
		return d, nil
	}
	if err := d.open(o.Dir, o.RestoreInBackground, logger); err != nil {
		return nil, errors.Join(err, d.close())
	}
	return d, nil
}

func (d *raftStorage) close() error {
	var errs []error
	for _, f := range d.files {
		errs = append(errs, f.Close())
	}
	d.files = nil
	return errors.Join(errs...)
}

// fail marks the storage as permanently failed if err is not nil and raft is running. It returns err.
func (d *raftStorage) fail(action string, err error) error {
	if err == nil || !d.raftStarted.Load() || d.shuttingDown.Load() {
		return err
	}
	d.once.Do(func() {
		d.err = fmt.Errorf("%s: %w", action, err)
		close(d.failed)
		if _, damaged := errors.AsType[*damage.Error](err); damaged { // the error contains the remedy
			d.log.Error("raft storage is damaged; leaving the group", "op", action, "err", err)
			return
		}
		d.log.Error("raft storage failed; leaving the group: free disk space or repair the disk, then restart the node", "op", action, "err", err)
	})
	return err
}

func (d *raftStorage) isFailed() bool {
	select {
	case <-d.failed:
		return true
	default:
		return false
	}
}

// cause returns the error that made the storage fail. It may only be called after failed is closed.
func (d *raftStorage) cause() error { return d.err }

// writeError returns the first storage error, or nil. The error is permanent: even if the disk recovers, its contents
// cannot be trusted.
func (d *raftStorage) writeError() error {
	if d.isFailed() {
		return d.err
	}
	return nil
}

// FirstIndex implements raft.LogStore.
func (d *raftStorage) FirstIndex() (uint64, error) { return d.logs.FirstIndex() }

// LastIndex implements raft.LogStore.
func (d *raftStorage) LastIndex() (uint64, error) { return d.logs.LastIndex() }

// GetLog implements raft.LogStore. raft panics when it cannot read an entry that it needs, so on a read error GetLog
// exits the calling goroutine instead and the group shuts down.
func (d *raftStorage) GetLog(index uint64, l *raft.Log) error {
	err := d.logs.GetLog(index, l)
	if err != nil && !errors.Is(err, raft.ErrLogNotFound) && d.raftStarted.Load() {
		d.fail("read raft log", err)
		runtime.Goexit()
	}
	return err
}

// StoreLog implements raft.LogStore.
func (d *raftStorage) StoreLog(l *raft.Log) error { return d.StoreLogs([]*raft.Log{l}) }

// StoreLogs appends entries and returns once they are synced to disk. If it fails on the leader, the leader steps down.
func (d *raftStorage) StoreLogs(ls []*raft.Log) error {
	return d.write("append to raft log", func() error { return d.logs.StoreLogs(ls) })
}

// write runs a store operation that blocks raft's main loop, and records its latency and any failure.
func (d *raftStorage) write(action string, write func() error) error {
	if err := d.writeError(); err != nil {
		return err
	}
	start := max(time.Since(d.opened), 1)
	d.writeStart.Store(int64(start))
	if d.beforeWrite != nil {
		d.beforeWrite()
	}
	err := write()
	d.writeStart.Store(0)
	d.probeLatency.Store(0)
	d.latency.record(time.Since(d.opened) - start)
	return d.fail(action, err)
}

// stallThreshold is how long a disk write may take before the leader should be replaced. It is well below the time that
// a lord has left when its lease is not renewed.
const stallThreshold = 2 * time.Second

// isStalled reports whether the write in progress has taken so long that the disk counts as hung. The threshold grows
// with the recent write latency, because a disk that is always slow is better than none.
func (d *raftStorage) isStalled() bool {
	age := d.syncAge()
	return age > stallThreshold && age > 4*d.latency.baseline()
}

// DeleteRange deletes entries that a snapshot covers or that conflict with a newer leader's log.
func (d *raftStorage) DeleteRange(from, to uint64) error {
	if err := d.writeError(); err != nil {
		return err
	}
	from = max(from, 1) // raft passes 0 for an empty log, which makes InmemStore's last index wrap to 2^64-1
	if to = min(to, d.firstNeededIndex()-1); to < from {
		return nil // raft includes these entries in its next compaction
	}
	return d.fail("truncate raft log", d.logs.DeleteRange(from, to))
}

// IsMonotonic tells raft, after it has installed a snapshot, whether to discard the whole log (true) or to compact it
// as usual (false).
//
// If the log contains the snapshot's last entry, or continues directly after it, the snapshot was delayed or
// duplicated. The later entries have been acknowledged and must be kept. Otherwise the whole log is discarded: it may
// end with uncommitted entries of a deposed leader, which this node would replicate if it became leader.
func (d *raftStorage) IsMonotonic() bool {
	all, err := d.snapshots.List()
	if err != nil || len(all) == 0 {
		return false
	}
	var last raft.Log
	if err = d.logs.GetLog(all[0].Index, &last); errors.Is(err, raft.ErrLogNotFound) {
		return errors.Is(d.logs.GetLog(all[0].Index+1, &last), raft.ErrLogNotFound)
	}
	return err == nil && last.Term != all[0].Term
}

// guardedSnapshotStore wraps a raft.SnapshotStore to reject outdated snapshots and to time out stalled transfers. The
// timeout matters because raft reads an incoming snapshot to the end before it does anything else, even vote.
type guardedSnapshotStore struct {
	raft.SnapshotStore
	idleTimeout  time.Duration
	closeInbound func() // closes all inbound raft connections
	disk         *raftStorage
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

var errShuttingDown = errors.New("raft group is shutting down")

// guardedSnapshotSink is the raft.SnapshotSink of a guardedSnapshotStore.
type guardedSnapshotSink struct {
	raft.SnapshotSink
	store guardedSnapshotStore
	meta  raft.SnapshotMeta
}

// Close completes the snapshot and records it as the latest.
func (s *guardedSnapshotSink) Close() error {
	err := s.SnapshotSink.Close()
	if last := s.store.disk.latestSnapshot.Load(); err == nil && (last == nil || last.Index <= s.meta.Index) { // a local snapshot may finish after a newer one was received
		s.store.disk.latestSnapshot.Store(&s.meta)
	}
	return err
}

// Write writes part of a locally taken snapshot, and fails once the group is shutting down. A large snapshot would
// otherwise delay the shutdown until leases expire.
func (s *guardedSnapshotSink) Write(b []byte) (int, error) {
	if s.store.disk.shuttingDown.Load() {
		return 0, errShuttingDown
	}
	return s.SnapshotSink.Write(b)
}

// Cancel discards the partial snapshot and frees its disk space at once. raft's own Cancel syncs the file first, and
// leaves it behind if the disk is full.
func (s *guardedSnapshotSink) Cancel() error {
	if s.store.disk.dir == "" {
		return s.SnapshotSink.Cancel()
	}
	partial := filepath.Join(s.store.disk.dir, "snapshots", s.ID()+".tmp", "state.bin")
	_ = os.Truncate(partial, 0) // best effort: the file is removed below
	_ = s.SnapshotSink.Cancel() // fails if the disk is full, the usual reason to cancel
	return s.store.disk.removePartialSnapshots(s.ID())
}

// ReadFrom copies a snapshot that is received from the leader. If the sender stalls for idleTimeout, its connection is
// closed.
func (s *guardedSnapshotSink) ReadFrom(r io.Reader) (int64, error) {
	idleTimer := time.AfterFunc(s.store.idleTimeout, s.store.closeInbound)
	defer idleTimer.Stop()
	return io.Copy(s.SnapshotSink, readerFunc(func(b []byte) (int, error) {
		idleTimer.Reset(s.store.idleTimeout)
		defer idleTimer.Stop() // time spent writing to the local disk does not count
		return r.Read(b)
	}))
}

type readerFunc func([]byte) (int, error)

func (f readerFunc) Read(b []byte) (int, error) { return f(b) }

// Set stores a vote and then its term, the reverse of raft's order. A crash between the two writes must not leave the
// new term with the old vote, which would then count again.
func (d *raftStorage) Set(key, val []byte) error {
	return d.write("store raft vote", func() error {
		if err := d.stable.Set(key, val); err != nil {
			return err
		}
		return d.stable.SetUint64(keyVoteTerm, d.voteTerm)
	})
}

// Get implements raft.StableStore.
func (d *raftStorage) Get(key []byte) ([]byte, error) { return d.stable.Get(key) }

// SetUint64 stores a term. raft panics if that fails, so on an error SetUint64 exits the calling goroutine before
// anything depends on the term, and the group shuts down.
func (d *raftStorage) SetUint64(key []byte, val uint64) error {
	if bytes.Equal(key, keyVoteTerm) { // deferred to Set, which raft calls next
		d.voteTerm = val
		return nil
	}
	err := d.write("store raft term", func() error { return d.stable.SetUint64(key, val) })
	if err != nil && d.raftStarted.Load() {
		runtime.Goexit()
	}
	return err
}

// GetUint64 implements raft.StableStore.
func (d *raftStorage) GetUint64(key []byte) (uint64, error) { return d.stable.GetUint64(key) }

// recentWriteLatency records the durations of the last four disk writes.
type recentWriteLatency struct {
	mu   sync.Mutex
	last [4]time.Duration
	next int
}

func (l *recentWriteLatency) record(d time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.last[l.next%len(l.last)] = d
	l.next++
}

// baseline returns the shortest recorded duration, so that one stalled write does not affect it. It is 0 until four
// writes have been recorded.
func (l *recentWriteLatency) baseline() time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Min(l.last[:])
}

// memorySnapshotStore keeps the latest complete snapshot in memory. raft.InmemSnapshotStore replaces the old snapshot
// as soon as a new one is created, so an interrupted transfer would leave no readable snapshot.
type memorySnapshotStore struct {
	mu   sync.Mutex
	last *raft.InmemSnapshotStore
}

func newMemorySnapshotStore() *memorySnapshotStore {
	return &memorySnapshotStore{last: raft.NewInmemSnapshotStore()}
}

func (m *memorySnapshotStore) latest() *raft.InmemSnapshotStore {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.last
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
func (m *memorySnapshotStore) List() ([]*raft.SnapshotMeta, error) { return m.latest().List() }

// Open opens the latest snapshot for reading.
func (m *memorySnapshotStore) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	return m.latest().Open(id)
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
	s.store.mu.Lock()
	defer s.store.mu.Unlock()
	s.store.last = s.next
	return nil
}
