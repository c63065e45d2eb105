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

	"github.com/cohortd/cohort/internal/sys/safepath"
)

// Config holds the settings shared by all log files.
type Config struct {
	MaxSize int64       // rotate a file before it exceeds this many bytes; 0 disables rotation by size
	Backup  string      // name of the rotated file, which is overwritten; empty for NAME.UNIXTIME
	Mode    fs.FileMode // file permissions; 0 creates new files with 0640
	Owner   *Owner      // owner of new files; nil for the current user

	Dropped *atomic.Uint64 // counts dropped lines; may be nil
}

// Owner is the user and group ID of a file. -1 leaves an ID unchanged.
type Owner struct{ UID, GID int }

// logFile is a destination that writes to a file, which may be renamed while it is open.
type logFile struct {
	cfg           Config
	path          string
	redirectStdio bool // also redirect the process's stdout and stderr to it
	noRotate      bool // a device, pipe or other special file
	renamed       bool // renamed for rotation, but the new file is not open yet
}

// Open returns a Log that appends to the file at path, creating it if necessary. If redirectStdio is set, the process's
// standard output and error are redirected to the file. It then also receives runtime crash reports and the early
// output of a new binary after an upgrade.
func Open(path string, cfg Config, redirectStdio bool) (*Log, error) {
	path, err := filepath.Abs(path) // the working directory may change later
	if err != nil {
		return nil, err
	}
	l := newLog(&logFile{cfg: cfg, path: path, redirectStdio: redirectStdio}, cfg.Dropped)
	if err := l.withTimeout(firstOpenTimeout, l.locked(l.reopen)); err != nil {
		l.Close()
		return nil, err
	}
	return l, nil
}

func (f *logFile) name() string { return f.path }

// open opens the file at the log's path for appending, creating it if necessary, and returns its size.
func (f *logFile) open() (lineWriter, int64, error) {
	const flags = os.O_WRONLY | os.O_APPEND | os.O_CREATE | unix.O_NONBLOCK // opening a FIFO without a reader would block
	out, err := safepath.OpenFile(f.path, flags|os.O_EXCL, 0o640)
	if errors.Is(err, fs.ErrExist) {
		out, err = safepath.OpenFile(f.path, flags, 0o640)
	} else if err == nil && f.cfg.Owner != nil { // chown only new files: an existing path could be a link to any file
		err = out.Chown(f.cfg.Owner.UID, f.cfg.Owner.GID)
	}
	if err != nil {
		out.Close() // out may be nil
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
	f.noRotate = !info.Mode().IsRegular() || filepath.Dir(f.path) == "/dev" // /dev/stdout may resolve to a regular file, but must not be renamed
	return out, info.Size(), nil
}

// redirectStdio makes file the standard output and standard error of the process.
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

// isFull reports whether a file of the given size must be rotated before n more bytes are written.
func (f *logFile) isFull(size int64, n int) bool {
	return !f.noRotate && f.cfg.MaxSize > 0 && size > 0 && size+int64(n) > f.cfg.MaxSize
}

// renameToBackup renames the log file to its backup name. It does nothing if the file was already renamed and not
// reopened, because the path then no longer refers to the log.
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

	err := safepath.Rename(f.path, backup)
	f.renamed = err == nil
	return err
}

func exists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}
