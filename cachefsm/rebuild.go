package cachefsm

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"sync"

	"github.com/cohortd/cohort/cachefsm/internal/store"
	"github.com/cohortd/cohort/internal/sys/atomicfile"
)

// RebuildMarker is the file that marks a data directory as unfit for use. It contains the cause as one line of text. No
// group opens while the file exists.
const RebuildMarker = "rebuild-required"

// RebuildError reports that a node must not take part in the cluster with its current data.
type RebuildError struct {
	Dir   string // data directory
	Cause string
}

func (e *RebuildError) Error() string {
	return fmt.Sprintf("this node must be rebuilt: %s; move %s away and start the node again to rejoin as a new node, "+
		"or see `cohort recover --help` if a majority of the voters is lost", e.Cause, e.Dir)
}

// CheckRebuildMarker returns a *RebuildError if the data directory contains RebuildMarker.
func CheckRebuildMarker(dataDir string) error {
	cause, err := os.ReadFile(filepath.Join(dataDir, RebuildMarker))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	return &RebuildError{dataDir, cmp.Or(strings.TrimSpace(string(cause)), "the file "+RebuildMarker+" exists")}
}

// WriteRebuildMarker creates RebuildMarker in the data directory, unless it exists. Both groups may call it at the same
// time. The write need not be atomic, because an empty marker blocks a start too.
func WriteRebuildMarker(dataDir, cause string) error {
	f, err := os.OpenFile(filepath.Join(dataDir, RebuildMarker), os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if errors.Is(err, fs.ErrExist) {
		return nil
	}
	if err != nil {
		return err
	}
	_, err = f.WriteString(cause + "\n")
	return errors.Join(err, f.Sync(), f.Close(), atomicfile.SyncDir(dataDir))
}

// RequireRebuild takes this replica out of service permanently. It stops all raft traffic, writes RebuildMarker, and
// makes Run notify the other voters and return a *RebuildError. It deletes nothing. Only the first call has an effect.
func (g *Group) RequireRebuild(cause string) {
	g.gate.shutOnce.Do(func() {
		g.gate.cause = cause
		close(g.gate.shut)
		g.log.Error("node must be rebuilt; leaving the cluster", "cause", cause)
		if g.o.DataDir == "" {
			return
		}
		if err := WriteRebuildMarker(g.o.DataDir, cause); err != nil {
			g.log.Error("failed to mark the data directory; do not start the node with it again", "err", err)
		}
	})
}

// rebuildError returns a *RebuildError if RequireRebuild was called, after that call has finished. Otherwise it returns
// nil.
func (g *Group) rebuildError() error {
	if !isClosed(g.gate.shut) {
		return nil
	}
	g.gate.shutOnce.Do(func() {})
	return &RebuildError{g.o.DataDir, g.gate.cause}
}

// raftGate controls whether a replica may exchange raft RPCs. It opens after the startup check for a rollback, and
// shuts permanently when the replica must be rebuilt.
type raftGate struct {
	opened   chan struct{}
	shut     chan struct{}
	shutOnce sync.Once
	cause    string // valid once shut is closed
}

var errOutOfService = errors.New("cachefsm: replica is out of service")

func (g *raftGate) isOpen() bool { return isClosed(g.opened) && !isClosed(g.shut) }

// wait blocks until the gate opens or shuts, or cancel is closed. It reports whether the gate is open.
func (g *raftGate) wait(cancel <-chan struct{}) bool {
	if g.isOpen() {
		return true
	}
	select {
	case <-g.opened:
	case <-g.shut:
	case <-cancel:
	}
	return g.isOpen()
}

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// checkDataDir returns a *RebuildError if the group must not start from its directory. It runs before the stores are
// opened, because opening creates the missing files and would hide the loss from the next start.
func (o *Options) checkDataDir() error {
	if o.DataDir != "" {
		if err := CheckRebuildMarker(o.DataDir); err != nil {
			return err
		}
	}
	if o.Dir == "" || !o.StoresCreated {
		return nil
	}
	if path := store.Missing(o.Dir); path != "" {
		return &RebuildError{o.DataDir, "it has run before, but " + path + " is missing"}
	}
	return nil
}

// FindState returns the path of a raft store of one of the given groups in a data directory, or "" if there is none.
func FindState(dataDir string, groups ...string) string { return store.Find(dataDir, groups) }
