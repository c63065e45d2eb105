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
	wal "github.com/hashicorp/raft-wal"
	"github.com/hashicorp/raft-wal/metadb"
	"go.etcd.io/bbolt"

	"github.com/cohortd/cohort/internal/atomicfile"
)

// startRaft opens the stores and starts raft on them.
func (g *Group) startRaft() (err error) {
	logger := newRaftLog(g.log)
	if g.disk, err = openDisk(g.o.Dir, g.o.WAL, logger); err != nil {
		return err
	}
	defer func() {
		if err != nil {
			_ = g.disk.close() // the first error is the one to tell
		}
	}()
	g.disk.log = g.log
	if g.o.faults != nil {
		g.o.faults(g.disk)
	}
	if all, err := g.disk.snapshots.List(); err == nil && len(all) > 0 {
		g.disk.last.Store(all[0])
	}
	if g.hadState, err = raft.HasExistingState(g.disk.logs, g.disk.stable, g.disk.snapshots); err != nil {
		return err
	}
	if g.o.Streams == nil {
		_, g.trans = raft.NewInmemTransport(raft.ServerAddress(g.o.ID))
	} else {
		g.layer = newLayer(g.o.ID, g.o.Streams, g.o.Timeout)
		trans := newTransport(raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
			Stream: g.layer, MaxPool: keptConns, Timeout: 4 * g.o.Timeout, Logger: logger,
			// No pipelines: one that a follower answers with a failure can lock up for good, while heartbeats go
			// on and nobody notices (hashicorp/raft issue 612). One batch is in flight anyway.
			MaxRPCsInFlight: 1,
		}), g.disk)
		g.trans, g.disk.needed = trans, trans.needed
		defer func() { trans.raft.Store(g.raft) }()
	}
	// The cache keeps entries alive, and each may be hundreds of kilobytes: enough for followers that keep up.
	cached, err := raft.NewLogCache(32, g.disk)
	if err != nil {
		return err
	}
	g.raft, err = raft.NewRaft(raftConfig(&g.o, logger), g.machine, cached, g.disk, received{g.disk.snapshots, 4 * g.o.Timeout, g.hangUp, g.disk}, g.trans)
	if err != nil {
		g.closeTransport()
		return fmt.Errorf("start raft: %w", err)
	}
	g.disk.armed.Store(true)
	g.raft.RegisterObserver(raft.NewObserver(nil, false, g.observe))
	return nil
}

func raftConfig(o *Options, logger *raftLog) *raft.Config {
	c := raft.DefaultConfig()
	c.LocalID = raft.ServerID(o.ID)
	c.HeartbeatTimeout, c.ElectionTimeout, c.LeaderLeaseTimeout = o.Timeout, o.Timeout, o.Timeout
	// Followers learn of a commit with the next message, or after this long.
	c.CommitTimeout = min(max(o.Timeout/25, 5*time.Millisecond), 50*time.Millisecond)
	c.SnapshotThreshold = uint64(o.SnapshotEvery)
	c.TrailingLogs = uint64(max(o.SnapshotEvery/2, 1))
	c.SnapshotInterval = 5 * time.Second
	c.ShutdownOnRemove = false // it may be added again
	c.Logger = logger
	return c
}

// observe runs inside raft: it only pokes watch, and never asks for the observation to be delivered.
func (g *Group) observe(o *raft.Observation) bool {
	switch o.Data.(type) {
	case raft.FailedHeartbeatObservation:
		g.late.Add(1)
	case raft.LeaderObservation, raft.RaftState:
		select {
		case g.poked <- struct{}{}:
		default:
		}
	}
	return false
}

// Close ends raft and closes its files. Run does it by itself.
func (g *Group) Close() error {
	g.closeOnce.Do(func() {
		g.disk.ending.Store(true)
		ended := g.raft.Shutdown()
		g.closeTransport() // before waiting: raft's routines may hang in a read from a peer that is cut off
		if err := ended.Error(); err != nil {
			g.closeErr = fmt.Errorf("stop raft: %w", err)
		}
		if err := g.disk.close(); err != nil {
			g.closeErr = errors.Join(g.closeErr, fmt.Errorf("close group %s: %w", g.o.Name, err))
		}
	})
	return g.closeErr
}

func (g *Group) hangUp() {
	if g.layer != nil {
		g.layer.hangUp()
	}
}

func (g *Group) closeTransport() {
	if t, ok := g.trans.(raft.WithClose); ok {
		_ = t.Close() // nothing is lost with it
	}
	if g.layer != nil {
		g.layer.wait()
	}
}

// Bootstrap starts a group that has never been, with these voters. Where there is state it does nothing. raft does not answer
// when the disk fails under it.
func (g *Group) Bootstrap(voters []string) error {
	var c raft.Configuration
	for _, id := range voters {
		c.Servers = append(c.Servers, raft.Server{Suffrage: raft.Voter, ID: raft.ServerID(id), Address: address(id, g.o.Called(id))})
	}
	answer := make(chan error, 1)
	go func() { answer <- g.raft.BootstrapCluster(c).Error() }()
	var err error
	select {
	case err = <-answer:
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

// address is the id of a node and the name it went by when it was added. Where it is does not matter: that is
// asked of the cluster when it is dialled. The name says whose a member was, to those who never met it.
func address(id, name string) raft.ServerAddress {
	return raft.ServerAddress(id + " " + name)
}

// name is the second half of an address.
func name(a raft.ServerAddress) string {
	_, name, _ := strings.Cut(string(a), " ")
	return name
}

// isMember says whether this node has been counted in.
func (g *Group) isMember() bool { return g.Name(g.o.ID) != "" }

// Name is what a member was called when it was last seen; "" if it is no member.
func (g *Group) Name(id string) string {
	for _, s := range g.raft.GetConfiguration().Configuration().Servers {
		if string(s.ID) == id {
			return name(s.Address)
		}
	}
	return ""
}

// Members are the group's voters and the others, who only follow.
func (g *Group) Members() (voters, others []string) {
	for _, s := range g.raft.GetConfiguration().Configuration().Servers {
		if s.Suffrage == raft.Voter {
			voters = append(voters, string(s.ID))
		} else {
			others = append(others, string(s.ID))
		}
	}
	return voters, others
}

// open opens or makes the files of a group. Term and vote are always kept in bolt.
func (d *disk) open(dir string, useWAL bool, logger *raftLog) error {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	boltLog, walDir := filepath.Join(dir, "log.db"), filepath.Join(dir, "wal")
	if err := onlyOneLog(useWAL, boltLog, walDir); err != nil {
		return err
	}
	term, err := openBolt(filepath.Join(dir, "term.db"))
	if err != nil {
		return err
	}
	d.stable, d.files = term, append(d.files, term)
	if useWAL {
		if err := os.MkdirAll(walDir, 0o700); err != nil {
			return err
		}
		meta := &metadb.BoltMetaDB{} // ours, because the log does not close its own
		w, err := wal.Open(walDir, wal.WithLogger(logger), wal.WithMetaStore(meta))
		if err != nil {
			return errors.Join(fmt.Errorf("open %s: %w", walDir, err), meta.Close())
		}
		d.logs, d.files = w, append(d.files, w, meta)
	} else {
		b, err := openBolt(boltLog)
		if err != nil {
			return err
		}
		d.logs, d.files = b, append(d.files, b)
	}
	d.dir = dir
	if err := d.dropParts(""); err != nil {
		return err
	}
	if d.snapshots, err = raft.NewFileSnapshotStoreWithLogger(dir, 2, logger); err != nil {
		return fmt.Errorf("open snapshots in %s: %w", dir, err)
	}
	if err := d.finish(); err != nil {
		return fmt.Errorf("finish what was interrupted in %s: %w", dir, err)
	}
	return atomicfile.Dir(dir)
}

// dropParts removes a snapshot that was begun and never ended, or with "" all of them; raft passes them over, and keeps them.
func (d *disk) dropParts(id string) error {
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

// finish does what raft leaves undone for ever when it dies in the midst of it.
func (d *disk) finish() error {
	last, err := d.logs.LastIndex()
	if err != nil {
		return err
	}
	if last > 0 { // a snapshot was installed, and its node has died before the log made way
		if !d.IsMonotonic() {
			return nil
		}
		first, err := d.logs.FirstIndex()
		if err != nil {
			return err
		}
		return d.logs.DeleteRange(first, last)
	}
	// A group was founded, and its founder has died between its first term and its first entry. Nobody votes in that term.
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

// These are raft's own.
var keyTerm, keyVote, keyVoteTerm = []byte("CurrentTerm"), []byte("LastVoteCand"), []byte("LastVoteTerm")

// onlyOneLog refuses to leave entries behind in the other kind of log.
func onlyOneLog(useWAL bool, boltLog, walDir string) error {
	other, want := boltLog, "bolt"
	if !useWAL {
		other, want = walDir, "wal"
	}
	if _, err := os.Stat(other); err == nil {
		return fmt.Errorf("%s holds this node's log: set raft-log = %s, or move its whole data directory away to let it join as a new node", other, want)
	}
	return nil
}

// leastBolt is what a file of bolt is made with, on machines with the smallest pages. A smaller one never held anything: the disk
// was full.
const leastBolt = 4 * 4096

func openBolt(path string) (*raftboltdb.BoltStore, error) {
	if f, err := os.Stat(path); err == nil && f.Size() < leastBolt {
		if err := os.Remove(path); err != nil {
			return nil, err
		}
	}
	b, err := raftboltdb.New(raftboltdb.Options{Path: path, BoltOptions: &bbolt.Options{
		Timeout:      time.Second, // somebody else has it open: say so instead of waiting
		FreelistType: bbolt.FreelistMapType,
		// Else each commit writes the list of free pages, which is megabytes long once the log was.
		NoFreelistSync: true,
	}})
	if err != nil {
		return nil, fmt.Errorf("open %s: %w", path, err)
	}
	return b, nil
}
