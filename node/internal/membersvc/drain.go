package membersvc

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/cohortd/cohort/internal/sys/atomicfile"
)

// drainMarker is an empty file in the data directory that exists while the node is drained.
const drainMarker = "drained"

// WasDrained reports whether this node was drained when it stopped.
func (s *Service) WasDrained() (bool, error) {
	if s.Dir == "" {
		return false, nil
	}
	_, err := os.Stat(filepath.Join(s.Dir, drainMarker))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return false, fmt.Errorf("read the drain state: %w", err)
	}
	return err == nil, nil
}

// SaveDrain durably records whether this node is drained.
func (s *Service) SaveDrain(on bool) error {
	if s.Dir == "" {
		return nil
	}

	path := filepath.Join(s.Dir, drainMarker)
	if on {
		return atomicfile.Write(path, nil)
	}

	switch err := os.Remove(path); {
	case errors.Is(err, fs.ErrNotExist):
		return nil
	case err != nil:
		return err
	}
	return atomicfile.SyncDir(s.Dir)
}
