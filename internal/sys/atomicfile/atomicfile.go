// Package atomicfile replaces files atomically and durably, so that they survive a power loss.
package atomicfile

import (
	"errors"
	"os"
	"path/filepath"
	"syscall"
)

// Write atomically replaces the file at path with b, using mode 0600. After a power loss the file has either its old or
// its new contents; once Write has returned nil, it has the new contents. Concurrent writes to the same path are not
// allowed.
func Write(path string, b []byte) error { return write(path, b, false) }

// WritePublic is like Write, but uses mode 0644 regardless of the umask.
func WritePublic(path string, b []byte) error { return write(path, b, true) }

func write(path string, b []byte, public bool) error {
	f, err := os.OpenFile(path+".new", os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}

	_, err = f.Write(b)
	if err == nil && public {
		err = f.Chmod(0o644)
	}
	if err = errors.Join(err, f.Sync(), f.Close()); err != nil {
		os.Remove(path + ".new") // frees its space; the next write replaces it in any case
		return err
	}
	if err := os.Rename(path+".new", path); err != nil {
		return err
	}
	return SyncDir(filepath.Dir(path))
}

// SyncDir calls fsync on a directory, which makes its entries durable. It does not sync the contents of the files in
// it.
func SyncDir(path string) error {
	d, err := os.Open(path)
	if err != nil {
		return err
	}
	return errors.Join(d.Sync(), d.Close())
}

// IsFull reports whether err means that a file system has no blocks or inodes left. Any user who may write to it can cause that.
func IsFull(err error) bool { return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) }
