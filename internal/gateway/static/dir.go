package static

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/cohortd/cohort/internal/gateway/pathutil"
)

// recheckInterval is the max time before a change on disk is noticed.
const recheckInterval = time.Second

// rootDir is a directory that confines file lookups. It may not exist yet, and it may be replaced at run time, for
// example when a deployment switches a symlink to a new release.
type rootDir struct {
	path string

	mu      sync.Mutex
	root    *os.Root
	info    os.FileInfo
	isFile  bool   // path is a single file, not a directory
	real    string // path with symlinks resolved
	checked time.Time
}

// open returns a handle for the directory, checking at most once per recheckInterval whether it was replaced. The
// garbage collector closes a replaced handle once no request uses it.
func (d *rootDir) open(now time.Time) (root *os.Root, real string, err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.root != nil && now.Sub(d.checked) < recheckInterval {
		return d.root, d.real, nil
	}

	info, err := os.Stat(d.path)
	if err != nil {
		d.root = nil
		return nil, "", err
	}

	if d.root == nil || !os.SameFile(info, d.info) {
		dir := d.path
		d.isFile = !info.IsDir()
		if d.isFile {
			dir = filepath.Dir(d.path)
		}

		d.root, err = os.OpenRoot(dir)
		if err != nil {
			return nil, "", err
		}

		d.real, err = filepath.EvalSymlinks(d.path)
		if err != nil {
			d.root = nil
			return nil, "", err
		}
	}

	d.info = info
	d.checked = now
	return d.root, d.real, nil
}

// errOutsideRoot is returned for a name that resolves to a path outside the root directory.
var errOutsideRoot = errors.New("security: path escapes the static directory")

// openFile opens a file under the directory for reading. It follows symlinks as long as they stay inside the directory
// or one of the safe directories. It uses O_NONBLOCK so that opening a FIFO cannot hang; the caller rejects such files.
func (d *rootDir) openFile(name string, safe []*rootDir, now time.Time) (*os.File, error) {
	root, real, err := d.open(now)
	if err != nil {
		return nil, err
	}

	if d.isFile {
		if name != "" {
			return nil, syscall.ENOTDIR
		}
		return os.OpenFile(real, os.O_RDONLY|syscall.O_NONBLOCK, 0)
	}

	name = relativeName(name)
	f, err := root.OpenFile(name, os.O_RDONLY|syscall.O_NONBLOCK, 0)
	if err == nil || errors.Is(err, fs.ErrNotExist) || errors.Is(err, fs.ErrPermission) || errors.Is(err, syscall.ENOTDIR) {
		return f, err
	}

	// os.Root rejected a "..", an absolute symlink or a symlink that leaves the directory. Allow it if the final target
	// is in a permitted directory.
	target, linkErr := filepath.EvalSymlinks(filepath.Join(d.path, name))
	if linkErr != nil {
		return nil, linkErr
	}

	if rest, ok := pathutil.Within(real, target); ok {
		return root.OpenFile(rest, os.O_RDONLY|syscall.O_NONBLOCK, 0)
	}

	for _, s := range safe {
		root, real, err := s.open(now)
		if err != nil {
			continue
		}
		if rest, ok := pathutil.Within(real, target); ok {
			return root.OpenFile(rest, os.O_RDONLY|syscall.O_NONBLOCK, 0)
		}
	}
	return nil, fmt.Errorf("%w %s: %q", errOutsideRoot, d.path, name)
}

// relativeName turns the remainder of a URL path into a relative file name.
func relativeName(name string) string {
	name = strings.TrimLeft(name, "/")
	if name == "" {
		return "."
	}
	return name
}
