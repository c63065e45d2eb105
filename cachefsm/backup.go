package cachefsm

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/cohortd/cohort/cachefsm/op"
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
