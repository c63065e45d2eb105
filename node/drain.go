package node

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/cohortd/cohort/cachefsm"
	"github.com/cohortd/cohort/cachefsm/history"
	"github.com/cohortd/cohort/internal/atomicfile"
)

// drainMarker is an empty file in the data directory that exists while the node is drained.
const drainMarker = "drained"

// restoreDrain drains the node at startup if it was drained when it stopped.
func (n *Node) restoreDrain() error {
	if n.deps.Memory {
		return nil
	}
	if n.upgrader.resumed != nil { // the handoff has the state, but the previous binary may not have saved it
		if err := n.saveDrain(n.draining.Load()); err != nil {
			n.log.Warn("failed to save the drain state", "err", err)
		}
		return nil
	}
	_, err := os.Stat(filepath.Join(n.cfg.Data, drainMarker))
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil
	case err != nil:
		return fmt.Errorf("read the drain state: %w", err)
	}
	n.draining.Store(true)
	n.log.Warn("node is still drained; run `cohort drain --off` to make it eligible")
	return nil
}

// saveDrain durably creates or removes the drain marker.
func (n *Node) saveDrain(on bool) error {
	if n.deps.Memory {
		return nil
	}
	path := filepath.Join(n.cfg.Data, drainMarker)
	if on {
		return atomicfile.Write(path, nil)
	}
	switch err := os.Remove(path); {
	case errors.Is(err, fs.ErrNotExist):
		return nil
	case err != nil:
		return err
	}
	return atomicfile.SyncDir(n.cfg.Data)
}

// applyDrain turns draining on or off. The change takes effect even if it cannot be saved, because a node with a
// failing disk is one that an operator needs to drain.
func (n *Node) applyDrain(on bool) error {
	n.drainMu.Lock()
	defer n.drainMu.Unlock()
	switch was := n.draining.Load(); {
	case on && !was:
		n.events.Record(history.Event{Kind: history.Drain})
	case was && !on:
		n.events.Record(history.Event{Kind: history.Undrain})
	}
	n.setDraining(on)
	for _, l := range n.legions {
		l.Drain(on)
	}
	err := cachefsm.ErrDiskStalled // saving would hang
	if !n.readiness.DiskStalled() {
		err = n.saveDrain(on)
	}
	if err != nil {
		return fmt.Errorf("the change is in effect, but will not survive a restart: %w", err)
	}
	return nil
}
