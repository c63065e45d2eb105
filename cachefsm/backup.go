package cachefsm

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/hashicorp/raft"

	"github.com/cohortd/cohort/cachefsm/op"
	"github.com/cohortd/cohort/internal/sys/clock"
)

// Backup writes this node's copy of the state to w, in the format that Restore reads, and returns the last log index.
// If linearizable is set, the backup includes every write that any node acknowledged before the call, which requires a
// quorum. Otherwise it may be stale.
func (g *Group) Backup(ctx context.Context, w io.Writer, linearizable bool) (index uint64, err error) {
	if linearizable {
		if err := g.catchUpLocally(ctx); err != nil {
			return 0, fmt.Errorf("back up group %s: %w", g.o.Name, err)
		}
	}
	// The returned index may be later than the snapshot. That is safe: it is only used to keep epochs increasing.
	if err := g.fsm.capture().write(w); err != nil {
		return 0, fmt.Errorf("back up group %s: %w", g.o.Name, err)
	}
	return g.raft.LastIndex(), nil
}

// BackupStored is like Backup, but writes the state that OfflineGroup.Recover would find, which needs no quorum. The replica itself
// may lack much of that, because raft applies no entry after a restart until there is a leader. The log is then replayed into a
// copy, which newState creates.
func (g *Group) BackupStored(ctx context.Context, w io.Writer, newState func() StateMachine) (index uint64, err error) {
	if g.awaitStoredEntries(ctx) {
		return g.Backup(ctx, w, false)
	}

	index, err = g.backupCopy(ctx, w, newState)
	if err != nil {
		return 0, fmt.Errorf("back up group %s: %w", g.o.Name, err)
	}
	return index, nil
}

// awaitStoredEntries reports whether the replica has applied every op that was in the log at the time of the call. It waits for
// that while a leader may commit them, so that a working cluster spends no memory on a copy.
func (g *Group) awaitStoredEntries(ctx context.Context) bool {
	snapshot := g.bound.snapshotIndex()
	var lastOp uint64 // the FSM sees no other entries
	for index := g.raft.LastIndex(); index > snapshot && lastOp == 0; index-- {
		var l raft.Log
		if err := g.disk.ReadLog(index, &l); err != nil || l.Type == raft.LogCommand {
			lastOp = index
		}
	}

	ctx, cancel := context.WithTimeout(ctx, g.o.rpcTimeout())
	defer cancel()
	for g.raft.AppliedIndex() < snapshot || g.LastApplied() < lastOp {
		if g.Leader() == "" || !clock.Sleep(ctx, maxBackoff) {
			return false
		}
	}
	return true
}

// backupCopy replays the stores into a new state machine, and writes that to w. There is one such copy at a time.
func (g *Group) backupCopy(ctx context.Context, w io.Writer, newState func() StateMachine) (index uint64, err error) {
	select {
	case g.copying <- struct{}{}:
		defer func() { <-g.copying }()
	case <-ctx.Done():
		return 0, ctx.Err()
	}

	for {
		snapshot := g.bound.snapshotIndex()
		f := newFSM(newState())
		index, err = replayStore(ctx, g.disk, f)
		if err == nil {
			return index, f.capture().write(w)
		}

		// After a newer snapshot, raft deletes what the replay was about to read.
		if ctx.Err() != nil || g.bound.snapshotIndex() == snapshot {
			return 0, err
		}
	}
}

// ClusterIDOfBackup returns the cluster ID in the data that Backup has written, or "" if there is none.
func ClusterIDOfBackup(r io.Reader) (string, error) {
	s := op.NewStream(r)
	s.Byte() // the format level
	id := s.String(op.MaxClientID)
	return id, s.Err()
}

// catchUpLocally commits a no-op and waits until this node has applied it. All earlier entries have then been applied
// here too.
func (g *Group) catchUpLocally(ctx context.Context) error {
	for {
		seq, oldest := g.seq.begin(1)
		body := op.AppendBytes(make([]byte, headerReserve, headerReserve+4), "")
		_, err := g.sendSingleOp(ctx, "", prependHeader(body, g.client, seq, oldest, 1))
		g.seq.end(seq)
		if err == nil {
			return g.waitApplied(ctx, seq)
		}
		if !errors.Is(err, ErrNoLeader) && !errors.Is(err, ErrOutcomeUnknown) {
			return err
		}

		select {
		case <-time.After(maxBackoff):
		case <-ctx.Done():
			return g.wrapWaitError(ctx.Err(), false)
		}
	}
}

// waitApplied blocks until the local FSM has applied this node's op with sequence number seq.
func (g *Group) waitApplied(ctx context.Context, seq uint64) error {
	for {
		applied := g.Applied()
		if g.fsm.hasApplied(g.client, seq) {
			return nil
		}
		select {
		case <-applied:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// hasApplied reports whether the client's op seq, which must have been committed, was applied here. A chunk that raises the
// watermark above it follows it in the log.
func (f *fsm) hasApplied(client string, seq uint64) bool {
	f.mu.RLock()
	defer f.mu.RUnlock()
	s := f.sessions.all[client]
	if s == nil {
		return false
	}
	_, found := s.find(seq)
	return found || seq < s.oldest
}
