// Package atomicfile writes files that outlive a power loss.
package atomicfile

import (
	"errors"
	"os"
	"path/filepath"
)

// Write puts b into a file in the place of what it held, for its owner alone. After a power loss the file holds the one or the
// other, and b once Write has returned. Two must not write the same file at a time.
func Write(path string, b []byte) error {
	f, err := os.OpenFile(path+".new", os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	_, err = f.Write(b)
	if err = errors.Join(err, f.Sync(), f.Close()); err != nil {
		return err
	}
	if err := os.Rename(path+".new", path); err != nil {
		return err
	}
	return Dir(filepath.Dir(path))
}

// Dir makes the names in a directory outlive a power loss. The contents of its files are for their owners to sync.
func Dir(path string) error {
	d, err := os.Open(path)
	if err != nil {
		return err
	}
	return errors.Join(d.Sync(), d.Close())
}
