package cachefsm

import (
	"context"
	"fmt"

	"github.com/hashicorp/raft"

	"github.com/cohortd/cohort/cachefsm/internal/store"
)

// replayStore loads the latest snapshot of st into f, which must be new, and applies all later entries, even uncommitted ones.
// That includes every write that this node has acknowledged. It returns the index of the last entry, and modifies no store.
func replayStore(ctx context.Context, st *store.Store, f *fsm) (last uint64, err error) {
	snapshots, err := st.Snapshots.List()
	if err != nil {
		return 0, fmt.Errorf("list snapshots: %w", err)
	}

	if len(snapshots) > 0 {
		last = snapshots[0].Index
		_, state, err := st.Snapshots.Open(snapshots[0].ID)
		if err == nil {
			err = f.Restore(state)
		}
		if err != nil {
			return 0, fmt.Errorf("restore snapshot %s: %w", snapshots[0].ID, err)
		}
	}

	end, err := st.LastIndex()
	if err != nil {
		return 0, err
	}

	for ; last < end; last++ {
		if err := ctx.Err(); err != nil {
			return 0, err
		}

		var l raft.Log
		if err := st.ReadLog(last+1, &l); err != nil {
			return 0, fmt.Errorf("read log entry %d: %w", last+1, err)
		}
		if l.Type == raft.LogCommand {
			f.Apply(&l)
		}
	}
	return last, f.halt.err()
}
