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

// recheck is how long it may take until a change on disk is seen.
const recheck = time.Second

// folder is a directory that files are served from, and nothing outside of it. It need not be there yet, and
// may be replaced: a new release is often a link that points elsewhere.
type folder struct {
	path string

	mu      sync.Mutex
	root    *os.Root
	info    os.FileInfo
	file    bool   // it is none, and stands for itself only
	real    string // path without links
	checked time.Time
}

// open gives the directory as it is now, or was a moment ago. One that was replaced is closed by the
// garbage collector, once nobody reads from it.
func (d *folder) open(now time.Time) (root *os.Root, real string, err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.root != nil && now.Sub(d.checked) < recheck {
		return d.root, d.real, nil
	}
	info, err := os.Stat(d.path)
	if err != nil {
		d.root = nil
		return nil, "", err
	}
	if d.root == nil || !os.SameFile(info, d.info) {
		dir := d.path
		if d.file = !info.IsDir(); d.file {
			dir = filepath.Dir(d.path)
		}
		if d.root, err = os.OpenRoot(dir); err != nil {
			return nil, "", err
		}
		if d.real, err = filepath.EvalSymlinks(d.path); err != nil {
			d.root = nil
			return nil, "", err
		}
	}
	d.info, d.checked = info, now
	return d.root, d.real, nil
}

// errOutside says that a name leads out of the directory.
var errOutside = errors.New("security: the file is outside of the directory")

// openFile opens a file below the directory for reading. It follows links as long as they stay below, or
// below one of the safe directories. Nothing is waited for: a pipe opens at once, and is no regular file.
func (d *folder) openFile(name string, safe []*folder, now time.Time) (*os.File, error) {
	root, real, err := d.open(now)
	if err != nil {
		return nil, err
	}
	if d.file {
		if name != "" {
			return nil, syscall.ENOTDIR
		}
		return os.OpenFile(real, os.O_RDONLY|syscall.O_NONBLOCK, 0)
	}
	name = relative(name)
	f, err := root.OpenFile(name, os.O_RDONLY|syscall.O_NONBLOCK, 0)
	if err == nil || errors.Is(err, fs.ErrNotExist) || errors.Is(err, fs.ErrPermission) || errors.Is(err, syscall.ENOTDIR) {
		return f, err
	}
	// The name climbs, or a link is absolute or leads outside: what counts is where it ends.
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
	return nil, fmt.Errorf("%w %s: %q", errOutside, d.path, name)
}

// relative makes a name out of the rest of a URL's path.
func relative(name string) string {
	name = strings.TrimLeft(name, "/")
	if name == "" {
		return "."
	}
	return name
}
