package cachefsm

import (
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"

	"github.com/cohortd/cohort/internal/sys/atomicfile"
)

// A voter that was rolled back may have helped to commit two histories, which raft cannot always tell apart. The log is
// therefore no place to record a rollback. Each replica keeps its own record in a file, and sends it with its acks, until
// it has found that a majority shares its state.

const unresolvedFile = "unresolved-rollback.json" // in the group's directory

// Rollback identifies the start at which a voter found that its disk was rolled back.
type Rollback struct {
	Name        string `json:"name"` // of the node
	Incarnation uint64 `json:"incarnation"`
}

// unresolvedRollback is a replica's record of the latest rollback.
type unresolvedRollback struct {
	current atomic.Pointer[Rollback]
	local   atomic.Bool // this node is the one that was rolled back

	mu   sync.Mutex        // held during writes to the file
	seen map[Rollback]bool // keeps a slower peer from reporting a resolved rollback again
}

// loadUnresolved reads unresolvedFile. A damaged file still counts as a rollback, of an unknown node.
func (g *Group) loadUnresolved() {
	g.unresolved.seen = map[Rollback]bool{}
	if b, err := os.ReadFile(filepath.Join(g.o.Dir, unresolvedFile)); !errors.Is(err, fs.ErrNotExist) {
		r := Rollback{Name: "a voter"}
		_ = json.Unmarshal(b, &r)
		g.unresolved.current.Store(&r)
		g.unresolved.seen[r] = true
	}
}

// UnresolvedRollback returns the rollback since which this replica's state is in doubt, or nil. It never blocks.
func (g *Group) UnresolvedRollback() *Rollback { return g.unresolved.current.Load() }

// RecordRollback makes r the unresolved rollback, also for later starts. It returns false if r is not new.
func (g *Group) RecordRollback(r Rollback) bool {
	u := &g.unresolved
	u.mu.Lock()
	defer u.mu.Unlock()
	if !g.rollback.enabled || u.seen[r] {
		return false
	}

	u.seen[r] = true
	if r == (Rollback{g.o.NodeName(g.o.ID), g.o.Incarnation}) {
		u.local.Store(true)
	}

	u.current.Store(&r)
	b, _ := json.Marshal(r) // cannot fail for this type
	if err := atomicfile.Write(filepath.Join(g.o.Dir, unresolvedFile), b); err != nil {
		g.log.Error("failed to save the record of a rollback", "err", err)
	}
	return true
}

// ResolveRollback deletes the record r, which UnresolvedRollback returned, unless a later one has replaced it.
func (g *Group) ResolveRollback(r *Rollback) {
	g.unresolved.mu.Lock()
	defer g.unresolved.mu.Unlock()
	if g.unresolved.current.CompareAndSwap(r, nil) {
		g.log.Info("rollback resolved; a majority of the voters has the state of this replica", "peer", r.Name)
		_ = os.Remove(filepath.Join(g.o.Dir, unresolvedFile)) // if it remains, the next start compares again
	}
}
