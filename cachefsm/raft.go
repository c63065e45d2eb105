package cachefsm

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	"go.etcd.io/bbolt"
	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/internal/atomicfile"
	"github.com/cohortd/cohort/internal/damage"
)

// startRaft opens the stores and starts raft on them.
func (g *Group) startRaft() (err error) {
	logger := newRaftLogger(g.log)
	if g.disk, err = openStorageFor(&g.o, logger); err != nil {
		return err
	}
	defer func() {
		if err != nil {
			_ = g.disk.close() // report the first error only
		}
	}()
	g.disk.log, g.disk.beforeWrite = g.log, g.o.BeforeWrite
	if g.o.faults != nil {
		g.o.faults(g.disk)
	}
	if all, err := g.disk.snapshots.List(); err == nil && len(all) > 0 {
		g.disk.latestSnapshot.Store(all[0])
	}
	if g.hadState, err = raft.HasExistingState(g.disk.logs, g.disk.stable, g.disk.snapshots); err != nil {
		return err
	}
	if err := errors.Join(g.o.clearRestoredMarker(), g.openRollbackDetector()); err != nil {
		return err
	}
	if g.o.Streams == nil {
		_, g.trans = raft.NewInmemTransport(raft.ServerAddress(g.o.ID))
	} else {
		g.layer = newRaftStreamLayer(g.o.ID, g.o.Streams, g.o.Timeout)
		trans := newRaftTransport(raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
			Stream: g.layer, MaxPool: maxPooledConns, Timeout: 4 * g.o.Timeout, Logger: logger,
			// Disable pipelining. A pipeline can deadlock after a follower rejects a request, and the continuing
			// heartbeats hide it (hashicorp/raft issue 612). Only one batch is in flight anyway.
			MaxRPCsInFlight: 1,
		}), g.disk, &g.gate, g.rollback.table)
		g.trans, g.disk.firstNeededIndex = trans, trans.firstNeededIndex
		defer func() { trans.raft.Store(g.raft) }()
	}
	// Cached entries may be hundreds of kilobytes each, so cache only enough for followers that keep up.
	cached, err := raft.NewLogCache(32, g.disk)
	if err != nil {
		return err
	}
	config, latest := raftConfig(&g.o, logger), g.disk.latestSnapshot.Load()
	lastStored, err := g.disk.LastIndex()
	if err != nil {
		return err
	}
	lastApplied := min(g.o.LastApplied, lastStored) // a log in memory does not survive a reload
	if config.NoSnapshotRestoreOnStart = g.o.RestoreInBackground && (latest != nil || lastApplied > 0); config.NoSnapshotRestoreOnStart {
		g.loading.Store(true)
		g.fsm.mu.Lock() // until the state is restored
	}
	g.raft, err = newRaft(config, g.fsm, cached, g.disk, guardedSnapshotStore{g.disk.snapshots, 4 * g.o.Timeout, g.closeInbound, g.disk}, g.trans)
	if err != nil {
		g.closeTransport()
		return fmt.Errorf("start raft: %w", err)
	}
	g.disk.raftStarted.Store(true)
	g.raft.RegisterObserver(raft.NewObserver(nil, false, g.observe))
	if config.NoSnapshotRestoreOnStart {
		g.restoring.Go(func() {
			next := uint64(1)
			if latest != nil {
				g.fsm.restoreErr, next = g.disk.fail("restore snapshot "+latest.ID, g.restoreLocked(latest.ID)), latest.Index+1
			}
			if g.fsm.restoreErr == nil {
				g.fsm.restoreErr = g.disk.fail("replay log", g.replayLocked(next, lastApplied))
			}
			g.loading.Store(false)
			g.fsm.mu.Unlock()
			g.fsm.notify()
		})
	}
	return nil
}

// newRaft calls raft.NewRaft, which panics with the store's error if it cannot read an entry.
func newRaft(c *raft.Config, m raft.FSM, logs raft.LogStore, stable raft.StableStore, s raft.SnapshotStore, t raft.Transport) (r *raft.Raft, err error) {
	defer func() {
		switch p := recover().(type) {
		case nil:
		case *damage.Error:
			err = p
		default:
			panic(p)
		}
	}()
	return raft.NewRaft(c, m, logs, stable, s, t)
}

// restoreLocked loads a snapshot into the state machine. It requires the state machine's lock.
func (g *Group) restoreLocked(id string) error {
	_, r, err := g.disk.snapshots.Open(id)
	if err != nil {
		return err
	}
	defer r.Close()
	adopt, err := g.fsm.decode(r)
	if err != nil {
		return err
	}
	adopt()
	return nil
}

// replayLocked applies the entries from first to last, which must be committed. It requires the state machine's lock.
func (g *Group) replayLocked(first, last uint64) error {
	for index := first; index <= last; index++ {
		var l raft.Log
		if err := g.disk.GetLog(index, &l); err != nil {
			return err
		}
		if l.Type == raft.LogCommand {
			g.fsm.applyLocked(&l)
			g.fsm.replayed = index
		}
	}
	return nil
}

func raftConfig(o *Options, logger *raftLogger) *raft.Config {
	c := raft.DefaultConfig()
	c.LocalID = raft.ServerID(o.ID)
	c.HeartbeatTimeout, c.ElectionTimeout, c.LeaderLeaseTimeout = o.Timeout, o.Timeout, o.Timeout
	// Followers learn the commit index from the next AppendEntries, which is sent after at most this long.
	c.CommitTimeout = min(max(o.Timeout/25, 5*time.Millisecond), 50*time.Millisecond)
	c.SnapshotThreshold = uint64(o.SnapshotEvery)
	c.TrailingLogs = uint64(max(o.SnapshotEvery/2, 1))
	c.SnapshotInterval = 5 * time.Second
	c.ShutdownOnRemove = false // a removed node may be added again
	c.Logger = logger
	return c
}

// observe is a raft observer filter that wakes watchLeader. It runs on raft's goroutines, and returns false so that the
// observation is never delivered.
func (g *Group) observe(o *raft.Observation) bool {
	switch o.Data.(type) {
	case raft.FailedHeartbeatObservation:
		g.lateHeartbeats.Add(1)
	case raft.LeaderObservation, raft.RaftState:
		select {
		case g.observed <- struct{}{}:
		default:
		}
	}
	return false
}

// Close shuts raft down and closes its stores. Run calls it before returning; further calls have no effect.
func (g *Group) Close() error {
	g.closeOnce.Do(func() {
		g.disk.shuttingDown.Store(true)
		done := g.raft.Shutdown()
		g.closeTransport() // before waiting: raft goroutines may be blocked reading from a partitioned peer
		if err := done.Error(); err != nil {
			g.closeErr = fmt.Errorf("stop raft: %w", err)
		}
		g.restoring.Wait()
		if err := g.disk.close(); err != nil {
			g.closeErr = errors.Join(g.closeErr, fmt.Errorf("close group %s: %w", g.o.Name, err))
		}
	})
	return g.closeErr
}

func (g *Group) closeInbound() {
	if g.layer != nil {
		g.layer.closeInbound()
	}
}

func (g *Group) closeTransport() {
	if t, ok := g.trans.(raft.WithClose); ok {
		_ = t.Close() // a close error is harmless
	}
	if g.layer != nil {
		g.layer.wait()
	}
}

// Bootstrap initializes a new group with the given voters. It does nothing if the group already has state. It returns
// the storage error if the disk fails, in which case raft itself would never respond.
func (g *Group) Bootstrap(voters []string) error {
	var c raft.Configuration
	for _, id := range voters {
		c.Servers = append(c.Servers, raft.Server{Suffrage: raft.Voter, ID: raft.ServerID(id), Address: serverAddress(id, g.o.NodeName(id))})
	}
	result := make(chan error, 1)
	go func() { result <- g.raft.BootstrapCluster(c).Error() }()
	var err error
	select {
	case err = <-result:
	case <-g.disk.failed:
		err = g.disk.cause()
	}
	if errors.Is(err, raft.ErrCantBootstrap) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("bootstrap group %s: %w", g.o.Name, err)
	}
	return nil
}

// serverAddress returns the raft address of a node: its ID and its name. It contains no network address, which is
// looked up on each dial. The name identifies the member to nodes that never saw it in gossip.
func serverAddress(id, name string) raft.ServerAddress {
	return raft.ServerAddress(id + " " + name)
}

// nameFromAddress returns the node name in a raft address.
func nameFromAddress(a raft.ServerAddress) string {
	_, name, _ := strings.Cut(string(a), " ")
	return name
}

// isMember reports whether this node is in the raft configuration.
func (g *Group) isMember() bool { return g.MemberName(g.o.ID) != "" }

// MemberName returns the last known name of the member id, or "" if it is not a member.
func (g *Group) MemberName(id string) string {
	for _, s := range g.raft.GetConfiguration().Configuration().Servers {
		if string(s.ID) == id {
			return nameFromAddress(s.Address)
		}
	}
	return ""
}

// Members returns the IDs of the group's voters and nonvoters.
func (g *Group) Members() (voters, nonvoters []string) {
	for _, s := range g.raft.GetConfiguration().Configuration().Servers {
		if s.Suffrage == raft.Voter {
			voters = append(voters, string(s.ID))
		} else {
			nonvoters = append(nonvoters, string(s.ID))
		}
	}
	return voters, nonvoters
}

// open opens or creates the stores in dir. It returns a *damage.Error, and removes nothing, if a file is damaged.
// With lazy, the snapshot and the entries are verified only when they are read.
func (d *raftStorage) open(dir string, lazy bool, logger *raftLogger) error {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	snapshotDir := filepath.Join(dir, "snapshots")
	snapshot, err := checkSnapshots(snapshotDir, !lazy)
	if err != nil {
		return err
	}
	if d.stable, err = d.openBolt(filepath.Join(dir, "term.db")); err != nil {
		return err
	}
	logs, err := d.openBolt(filepath.Join(dir, "log.db"))
	if err == nil {
		err = logs.checkEntries(snapshot, lazy)
	}
	if err != nil {
		return err
	}
	d.logs, d.dir = logs, dir
	if err := d.removePartialSnapshots(""); err != nil {
		return err
	}
	snapshots, err := raft.NewFileSnapshotStoreWithLogger(dir, 2, logger)
	if err != nil {
		return fmt.Errorf("open snapshots in %s: %w", dir, err)
	}
	d.snapshots = checkedSnapshots{snapshots, snapshotDir, d.fail}
	if err := d.repairAfterCrash(); err != nil {
		return fmt.Errorf("repair raft state in %s after a crash: %w", dir, err)
	}
	return atomicfile.SyncDir(dir)
}

// removePartialSnapshots removes the unfinished snapshot id, or all unfinished snapshots if id is "". raft ignores them
// but never deletes them.
func (d *raftStorage) removePartialSnapshots(id string) error {
	dir := filepath.Join(d.dir, "snapshots")
	all, err := os.ReadDir(dir)
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	for _, part := range all {
		if of, unfinished := strings.CutSuffix(part.Name(), ".tmp"); unfinished && (id == "" || id == of) {
			err = errors.Join(err, os.RemoveAll(filepath.Join(dir, part.Name())))
		}
	}
	return err
}

// repairAfterCrash completes two multi-step operations that raft does not resume after a crash: installing a snapshot
// and bootstrapping.
func (d *raftStorage) repairAfterCrash() error {
	last, err := d.logs.LastIndex()
	if err != nil {
		return err
	}
	if last > 0 { // the node may have crashed after installing a snapshot, before discarding the old log
		if !d.IsMonotonic() {
			return nil
		}
		first, err := d.logs.FirstIndex()
		if err != nil {
			return err
		}
		return d.logs.DeleteRange(first, last)
	}
	// If a bootstrap crashed between storing term 1 and the first entry, reset the term so that it can be retried. No
	// votes are cast in term 1.
	term, err := d.stable.GetUint64(keyTerm)
	if errors.Is(err, raftboltdb.ErrKeyNotFound) {
		return nil
	}
	if err != nil || term != 1 {
		return err
	}
	if all, err := d.snapshots.List(); err != nil || len(all) > 0 {
		return err
	}
	if _, err := d.stable.Get(keyVote); err == nil {
		return nil
	}
	return d.stable.SetUint64(keyTerm, 0)
}

// The keys that hashicorp/raft uses in the stable store.
var keyTerm, keyVote, keyVoteTerm = []byte("CurrentTerm"), []byte("LastVoteCand"), []byte("LastVoteTerm")

// openBolt verifies and opens the bolt file at path, or creates it.
func (d *raftStorage) openBolt(path string) (*checkedStore, error) {
	err := checkBolt(path)
	if errors.Is(err, os.ErrNotExist) {
		err = createAtomically(path, func(temporary string) error {
			b, err := bbolt.Open(temporary, 0o600, nil)
			if err != nil {
				return fmt.Errorf("create %s: %w", path, err)
			}
			defer evictFromPageCache(temporary)
			return b.Close()
		})
	}
	if err != nil {
		return nil, err
	}
	b, err := raftboltdb.New(raftboltdb.Options{Path: path, BoltOptions: &bbolt.Options{
		Timeout:      time.Second, // fail instead of waiting if another process has the file open
		FreelistType: bbolt.FreelistMapType,
		// Otherwise every commit writes the freelist, which takes megabytes once the log has been large.
		NoFreelistSync: true,
	}})
	if err != nil {
		return nil, fmt.Errorf("open %s: %w", path, err)
	}
	s := &checkedStore{store: b, path: path, fail: d.fail}
	d.files = append(d.files, s)
	return s, nil
}

// evictFromPageCache asks the kernel to drop the cached pages of a file. bbolt creates its first four pages with one
// write, so Linux may cache them in one folio, and would count all four as written at every update of a meta page.
func evictFromPageCache(path string) {
	if f, err := os.Open(path); err == nil {
		_ = unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED) // only a hint
		_ = f.Close()
	}
}
