package logger

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

// Config is what becomes of the files of all logs.
type Config struct {
	MaxSize int64       // bytes after which a file is put aside and a new one begun; 0: none
	Backup  string      // where it is put, instead of the one that is there; empty: NAME.SECONDS
	Mode    fs.FileMode // rights of the files; 0: 0640 for new ones
	Owner   *Owner      // of new files; nil: who makes them

	Lost *atomic.Uint64 // counts lines that could not be written; nil: nobody asks
}

// Owner is a user and a group; -1 leaves either as it is.
type Owner struct{ UID, GID int }

// logFile is a log that may be moved away while it is written.
type logFile struct {
	cfg           Config
	path          string
	redirectStdio bool // it is the process's standard output and error, too
	noRotate      bool // it is never put aside: a device, a pipe or the like
	renamed       bool // it was, and the new one could not be opened yet
}

// Open opens a log in a file, or makes it. With output the standard output and error of this process go there too, so that
// it has what the runtime says of a crash, and what a program finds that takes the place of this one.
func Open(path string, cfg Config, redirectStdio bool) (*Log, error) {
	path, err := filepath.Abs(path) // the process may go elsewhere
	if err != nil {
		return nil, err
	}
	l := newLog(&logFile{cfg: cfg, path: path, redirectStdio: redirectStdio}, cfg.Lost)
	if err := l.withTimeout(firstOpenTimeout, l.locked(l.reopen)); err != nil {
		l.Close()
		return nil, err
	}
	return l, nil
}

func (f *logFile) name() string { return f.path }

// open opens the file that has the log's name now, and makes it if there is none.
func (f *logFile) open() (lineWriter, int64, error) {
	const flags = os.O_WRONLY | os.O_APPEND | os.O_CREATE | unix.O_NONBLOCK // a fifo without a reader would hold us up
	out, err := os.OpenFile(f.path, flags|os.O_EXCL, 0o640)
	if errors.Is(err, fs.ErrExist) {
		out, err = os.OpenFile(f.path, flags, 0o640)
	} else if err == nil && f.cfg.Owner != nil { // what was there may be a link to anything, and is given to nobody
		err = out.Chown(f.cfg.Owner.UID, f.cfg.Owner.GID)
	}
	if err != nil {
		out.Close() //nolint:errcheck // there may be none
		return nil, 0, err
	}
	info, err := out.Stat()
	if err == nil && f.cfg.Mode != 0 && info.Mode().IsRegular() && info.Mode().Perm() != f.cfg.Mode {
		err = out.Chmod(f.cfg.Mode)
	}
	if err == nil && f.redirectStdio {
		err = redirectStdio(out)
	}
	if err != nil {
		out.Close()
		return nil, 0, err
	}
	f.renamed = false
	f.noRotate = !info.Mode().IsRegular() || filepath.Dir(f.path) == "/dev" // /dev/stdout may lead to a file, and others need it
	return out, info.Size(), nil
}

// redirectStdio makes a file the standard output and error of this process.
func redirectStdio(file *os.File) error {
	raw, err := file.SyscallConn()
	if err != nil {
		return err
	}
	var dupErr error
	err = raw.Control(func(fd uintptr) {
		dupErr = errors.Join(unix.Dup3(int(fd), 1, 0), unix.Dup3(int(fd), 2, 0))
	})
	return errors.Join(err, dupErr)
}

// isFull says whether a file of that size has no room for n more bytes.
func (f *logFile) isFull(size int64, n int) bool {
	return !f.noRotate && f.cfg.MaxSize > 0 && size > 0 && size+int64(n) > f.cfg.MaxSize
}

// renameToBackup gives the file another name, unless it has one since the last time: what has its name now is not the log.
func (f *logFile) renameToBackup() error {
	if f.renamed {
		return nil
	}
	backup := f.cfg.Backup
	if backup == "" {
		backup = f.path + "." + strconv.FormatInt(time.Now().Unix(), 10)
		for i := 1; exists(backup); i++ {
			backup = fmt.Sprintf("%s.%d-%d", f.path, time.Now().Unix(), i)
		}
	}
	err := os.Rename(f.path, backup)
	f.renamed = err == nil
	return err
}

func exists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}
