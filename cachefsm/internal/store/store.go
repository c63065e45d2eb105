// Package store keeps the log, the term, the vote and the snapshots of one raft group. It adds checksums to raft's
// stores, reports a damaged file instead of crashing, and detects a disk that has failed or hangs.
package store

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/cohortd/cohort/cachefsm/damage"
)

// Options configures a Store.
type Options struct {
	Dir         string // empty keeps everything in memory
	Lazy        bool   // verify the snapshot and the entries only when they are read
	Log         *slog.Logger
	RaftLog     hclog.Logger
	BeforeWrite func() error    // called before each synced write, and can fail it; may be nil
	Wrap        func(*Backends) // lets tests replace the stores with faulty ones; may be nil
}

// Backends holds raft's three stores.
type Backends struct {
	raft.LogStore
	raft.StableStore
	Snapshots raft.SnapshotStore
}

// Store wraps raft's log store and stable store (term and vote) to detect failed and stalled writes.
//
// After a failed write the contents of the disk are unknown, so nothing is retried: the group shuts down, and the next
// start reads what was persisted. Writes that succeeded earlier stay acknowledged, and a failed write is never
// acknowledged.
type Store struct {
	Backends                       // a direct call never exits the calling goroutine
	FirstNeededIndex func() uint64 // returns the first index that compaction must keep; may be set before raft starts

	// CommitNeedsFollower reports whether this node is a leader that commits only with a follower's response, which is held
	// until AwaitDurable returns. StoreLogs then returns early. It may be set before raft starts.
	CommitNeedsFollower func() bool

	pending        atomic.Pointer[pendingWrite]
	o              Options
	latestSnapshot atomic.Pointer[raft.SnapshotMeta]
	voteTerm       uint64 // term of the vote that Set is about to store
	files          []io.Closer
	probeNow       chan chan struct{} // requests a disk probe; the inner channel is closed when it has finished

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

// RaftStarted must be called once raft runs. From then on an error is permanent, and exits a goroutine that would panic.
func (d *Store) RaftStarted() { d.raftStarted.Store(true) }

// RaftStopping must be called before raft is shut down. It aborts a snapshot that is being written.
func (d *Store) RaftStopping() { d.shuttingDown.Store(true) }

// LatestSnapshot returns the index and term of the latest snapshot, or nil. Only one that Open found has an ID.
func (d *Store) LatestSnapshot() *raft.SnapshotMeta { return d.latestSnapshot.Load() }

// Close waits for the pending write, and closes the files.
func (d *Store) Close() error {
	errs := []error{d.awaitPending()}
	for _, f := range d.files {
		errs = append(errs, f.Close())
	}
	d.files = nil
	return errors.Join(errs...)
}

// Fail marks the storage as permanently failed if err is not nil and raft is running. It returns err.
func (d *Store) Fail(action string, err error) error {
	if err == nil || !d.raftStarted.Load() || d.shuttingDown.Load() {
		return err
	}
	d.once.Do(func() {
		d.err = fmt.Errorf("%s: %w", action, err)
		close(d.failed)
		if _, damaged := errors.AsType[*damage.Error](err); damaged { // the error contains the remedy
			d.o.Log.Error("raft storage is damaged; leaving the group", "op", action, "err", err)
			return
		}
		d.o.Log.Error("raft storage failed; leaving the group: free disk space or repair the disk, then restart the node",
			"op", action, "err", err)
	})
	return err
}

// Failed returns a channel that is closed when the storage fails.
func (d *Store) Failed() <-chan struct{} { return d.failed }

// Err returns the first storage error, or nil. The error is permanent: even if the disk recovers, its contents
// cannot be trusted.
func (d *Store) Err() error {
	select {
	case <-d.failed:
		return d.err
	default:
		return nil
	}
}

// GetLog implements raft.LogStore. raft panics when it cannot read an entry that it needs, so on a read error GetLog
// exits the calling goroutine instead and the group shuts down.
func (d *Store) GetLog(index uint64, l *raft.Log) error {
	err := d.ReadLog(index, l)
	if err != nil && !errors.Is(err, raft.ErrLogNotFound) && d.raftStarted.Load() {
		d.Fail("read raft log", err)
		runtime.Goexit()
	}
	return err
}

// StoreLog implements raft.LogStore.
func (d *Store) StoreLog(l *raft.Log) error { return d.StoreLogs([]*raft.Log{l}) }

const appendAction = "append to raft log"

// StoreLogs appends entries and returns once they are synced to disk, unless they can be a pendingWrite. If it fails on the
// leader, the leader steps down.
func (d *Store) StoreLogs(ls []*raft.Log) error {
	if d.mayReturnEarly(ls) {
		return d.startAppend(ls)
	}
	return d.write(appendAction, func() error { return d.LogStore.StoreLogs(ls) })
}

// write runs a store operation that blocks raft's main loop.
func (d *Store) write(action string, write func() error) error {
	if err := d.awaitWritable(); err != nil {
		return err
	}
	return d.timedWrite(action, write)
}

// timedWrite runs a store operation, and records its latency and any failure.
func (d *Store) timedWrite(action string, write func() error) error {
	start := max(time.Since(d.opened), 1)
	d.writeStart.Store(int64(start))
	err := d.o.BeforeWrite()
	if err == nil {
		err = write()
	}
	d.writeStart.Store(0)
	d.probeLatency.Store(0)
	d.latency.record(time.Since(d.opened) - start)
	return d.Fail(action, err)
}

// DeleteRange deletes entries that a snapshot covers or that conflict with a newer leader's log.
func (d *Store) DeleteRange(from, to uint64) error {
	if err := d.awaitWritable(); err != nil {
		return err
	}
	from = max(from, 1) // raft passes 0 for an empty log, which makes InmemStore's last index wrap to 2^64-1
	if to = min(to, d.FirstNeededIndex()-1); to < from {
		return nil // raft includes these entries in its next compaction
	}
	return d.Fail("truncate raft log", d.LogStore.DeleteRange(from, to))
}

// IsMonotonic tells raft, after it has installed a snapshot, whether to discard the whole log (true) or to compact it
// as usual (false).
//
// If the log contains the snapshot's last entry, or continues directly after it, the snapshot was delayed or
// duplicated. The later entries have been acknowledged and must be kept. Otherwise the whole log is discarded: it may
// end with uncommitted entries of a deposed leader, which this node would replicate if it became leader.
func (d *Store) IsMonotonic() bool {
	s := d.LatestSnapshot()
	if s == nil {
		return false
	}
	var last raft.Log
	err := d.ReadLog(s.Index, &last)
	if errors.Is(err, raft.ErrLogNotFound) {
		return errors.Is(d.ReadLog(s.Index+1, &last), raft.ErrLogNotFound)
	}
	return err == nil && last.Term != s.Term
}

// Set stores a vote and then its term, the reverse of raft's order. A crash between the two writes must not leave the
// new term with the old vote, which would then count again.
func (d *Store) Set(key, val []byte) error {
	return d.write("store raft vote", func() error {
		if err := d.StableStore.Set(key, val); err != nil {
			return err
		}
		return d.StableStore.SetUint64(keyVoteTerm, d.voteTerm)
	})
}

// SetUint64 stores a term. raft panics if that fails, so on an error SetUint64 exits the calling goroutine before
// anything depends on the term, and the group shuts down.
func (d *Store) SetUint64(key []byte, val uint64) error {
	if bytes.Equal(key, keyVoteTerm) { // deferred to Set, which raft calls next
		d.voteTerm = val
		return nil
	}
	err := d.write("store raft term", func() error { return d.StableStore.SetUint64(key, val) })
	if err != nil && d.raftStarted.Load() {
		runtime.Goexit()
	}
	return err
}
