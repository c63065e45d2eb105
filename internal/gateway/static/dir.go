package static

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/internal/gateway/pathutil"
	"github.com/cohortd/cohort/internal/sys/fsgate"
)

// recheckInterval is the max time before a change on disk is noticed.
const recheckInterval = time.Second

// rootDir is a directory that confines file lookups. It may not exist yet, and it may be replaced at run time, for
// example when a deployment switches a symlink to a new release.
type rootDir struct {
	path     string
	gate     *fsgate.Gate              // callers of open hold a place in it, or in that of the directory that links here
	handle   atomic.Pointer[dirHandle] // nil if none is kept
	released atomic.Bool               // keep no handle; see release

	mu      sync.Mutex // held while the file system is accessed
	checked time.Time
}

// newRootDir returns the rootDir for a directory that the configuration names.
func newRootDir(path string) *rootDir {
	path = pathutil.Abs(path)
	return &rootDir{path: path, gate: fsgate.For(path)}
}

// dirHandle is an open rootDir. It is immutable. The garbage collector closes one that a rootDir no longer keeps.
type dirHandle struct {
	root  *os.Root    // of the parent directory if the path is a single file; nil without read permission
	info  os.FileInfo // of the path
	real  string      // the path with symlinks resolved
	mount uint64      // ID of the mount of the path
}

// open returns a handle for the directory, checking at most once per recheckInterval whether it was replaced.
func (d *rootDir) open(now time.Time) (*dirHandle, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	h := d.handle.Load()
	if h != nil && now.Sub(d.checked) < recheckInterval {
		return h, nil
	}

	h, err := d.refresh(h)
	d.checked = now
	d.handle.Store(h)
	if d.released.Load() { // after the store, because release does not take the lock
		d.handle.Store(nil)
	}
	return h, err
}

// refresh returns old if it still refers to the path, and otherwise a new handle. old may be nil.
func (d *rootDir) refresh(old *dirHandle) (*dirHandle, error) {
	info, err := os.Stat(d.path)
	if err != nil {
		return nil, err
	}

	// The same directory can be mounted again. Files that are opened through the old mount would be refused as protected.
	mount := pathutil.MountID(d.path)
	if old != nil && old.root != nil && mount == old.mount && os.SameFile(info, old.info) && info.IsDir() == old.info.IsDir() {
		return old, nil
	}

	real, err := filepath.EvalSymlinks(d.path)
	if err != nil {
		return nil, err
	}

	dir := d.path
	if !info.IsDir() {
		dir = filepath.Dir(d.path)
	}
	root, err := os.OpenRoot(dir)
	if err != nil && !errors.Is(err, fs.ErrPermission) {
		return nil, err
	}
	return &dirHandle{root: root, info: info, real: real, mount: mount}, nil
}

// release closes the handle, and makes each later request open its own. It does not wait for a file system that hangs.
func (d *rootDir) release() {
	d.released.Store(true)
	if h := d.handle.Swap(nil); h != nil && h.root != nil {
		h.root.Close()
	}
}

// forget is like release, but closes the handle in the background, so that the caller makes no file system call.
func (d *rootDir) forget() {
	d.released.Store(true)
	if h := d.handle.Swap(nil); h != nil && h.root != nil {
		go h.root.Close()
	}
}

// errOutsideRoot is returned for a name that resolves to a path outside the root directory.
var errOutsideRoot = errors.New("security: path escapes the static directory")

// openFile opens a file under the directory for reading. It follows symlinks as long as they stay inside the directory
// or one of the safe directories. It uses O_NONBLOCK so that opening a FIFO cannot hang; the caller rejects such files.
func (d *rootDir) openFile(name string, safe []*rootDir, now time.Time) (*os.File, error) {
	for {
		f, err := d.tryOpenFile(name, safe, now)
		if !errors.Is(err, fs.ErrClosed) { // release closes at most one handle of each directory
			return f, err
		}
	}
}

func (d *rootDir) tryOpenFile(name string, safe []*rootDir, now time.Time) (*os.File, error) {
	h, err := d.open(now)
	if err != nil {
		return nil, err
	}

	if !h.info.IsDir() {
		if name != "" {
			return nil, syscall.ENOTDIR
		}
		return os.OpenFile(h.real, os.O_RDONLY|syscall.O_NONBLOCK, 0)
	}

	name = relativeName(name)
	if h.root != nil {
		f, err := h.root.OpenFile(name, os.O_RDONLY|syscall.O_NONBLOCK, 0)
		if err == nil || errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ENOTDIR) {
			return f, err
		}
	}

	// os.Root rejected a "..", an absolute symlink or a symlink that leaves the directory, or it could not read a directory
	// on the way. Allow the name if the final target is in a permitted directory.
	target, linkErr := filepath.EvalSymlinks(filepath.Join(h.real, name))
	if linkErr != nil {
		return nil, linkErr
	}

	if rest, ok := pathutil.Within(h.real, target); ok {
		return h.openResolved(rest)
	}

	for _, s := range safe {
		h, err := s.open(now)
		if err != nil {
			continue
		}
		if rest, ok := pathutil.Within(h.real, target); ok {
			return h.openResolved(rest)
		}
	}
	return nil, fmt.Errorf("%w %s: %q leads to %q, which no static-safe directory contains", errOutsideRoot, d.path, name, target)
}

// openResolved opens a file under the directory by a name that has no symlinks.
func (h *dirHandle) openResolved(name string) (*os.File, error) {
	if h.root != nil {
		f, err := h.root.OpenFile(name, os.O_RDONLY|syscall.O_NONBLOCK, 0)
		if !errors.Is(err, fs.ErrPermission) {
			return f, err
		}
	}
	return openWithoutLinks(filepath.Join(h.real, name))
}

// openWithoutLinks opens the file at a clean absolute path for reading, and fails if any element is a symlink. Unlike
// os.Root, it needs only search permission for the directories, which is all that many home directories grant.
func openWithoutLinks(path string) (*os.File, error) {
	const search = unix.O_PATH | unix.O_DIRECTORY
	fd, err := unix.Open("/", search|unix.O_CLOEXEC, 0)
	names := strings.Split(relativeName(path), "/")
	for i := 0; err == nil && i < len(names); i++ {
		flags := search
		if i == len(names)-1 {
			flags = unix.O_RDONLY | unix.O_NONBLOCK
		}

		parent := fd
		fd, err = unix.Openat(parent, names[i], flags|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0)
		unix.Close(parent)
	}

	if err != nil {
		return nil, &fs.PathError{Op: "open", Path: path, Err: err}
	}
	return os.NewFile(uintptr(fd), path), nil
}

// relativeName turns the remainder of a URL path into a relative file name.
func relativeName(name string) string {
	name = strings.TrimLeft(name, "/")
	if name == "" {
		return "."
	}
	return name
}
