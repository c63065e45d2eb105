package legion

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/cohortd/cohort/internal/sys/atomicfile"
	"github.com/cohortd/cohort/internal/sys/clock"
)

// barSaveRetry is the time between attempts to save a bar.
const barSaveRetry = time.Second

// barFile is a file in the data directory that exists while this node is barred in a legion. Only the event loop accesses it.
type barFile struct {
	path     string // "" if the node keeps no files
	exists   bool
	saving   bool
	failed   bool // the last attempt failed at failedAt, and may have changed the file
	failedAt clock.Reading
}

// barFileName returns the name of a legion's barFile. The name of the legion need not be a valid file name.
func barFileName(legion string) string {
	sum := sha256.Sum256([]byte(legion))
	return fmt.Sprintf("barred-%x", sum[:8])
}

// openBarFile returns the barFile of a legion in dir, which may be "".
func openBarFile(dir, legion string) (barFile, error) {
	if dir == "" {
		return barFile{}, nil
	}

	path := filepath.Join(dir, barFileName(legion))
	_, err := os.Stat(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return barFile{}, fmt.Errorf("legion %s: read whether this node is barred: %w", legion, err)
	}
	return barFile{path: path, exists: err == nil}, nil
}

// writeBarFile durably creates or removes the file. It is empty, so that it needs no space on a full disk.
func writeBarFile(path string, barred bool) error {
	if barred {
		return atomicfile.Write(path, nil)
	}
	if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return atomicfile.SyncDir(filepath.Dir(path))
}

// saveBar brings the file up to date in the background, because the event loop must not wait for the disk.
func (l *Legion) saveBar(now clock.Reading) {
	r := &l.run
	f := &r.barFile
	barred := r.bar.Barred
	due := f.exists != barred
	if f.failed {
		due = now.MaxSince(f.failedAt) >= barSaveRetry
	}
	if f.path == "" || f.saving || !due {
		return
	}

	f.saving = true
	r.wg.Go(func() {
		err := writeBarFile(f.path, barred)
		l.post(func(now clock.Reading) {
			if err != nil && !f.failed {
				l.log.Error("cannot save whether this node is barred; retrying", "barred", barred, "err", err)
			}
			f.saving = false
			f.exists = barred
			f.failed = err != nil
			f.failedAt = now
		})
	})
}
