package webdav

import (
	"context"
	"crypto/rand"
	"errors"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// tree is the directory of a share, and nothing outside of it: all names go through an os.Root. With
// linksFollow links count first, wherever they lead, and the root is that of the machine.
type tree struct {
	root  *os.Root
	dir   string // path without links
	links string
	fold  bool // names that differ by case alone are one
	xattr bool // files can have attributes
	info  fs.FileInfo

	probed bool // fold and xattr are known for sure
}

func openTree(dir, links string) (*tree, error) {
	real, err := filepath.EvalSymlinks(dir)
	if err != nil {
		return nil, err
	}
	info, err := os.Stat(real)
	if err != nil {
		return nil, err
	}
	at := real
	if links == linksFollow {
		at = "/"
	}
	root, err := os.OpenRoot(at)
	if err != nil {
		return nil, err
	}
	_, err = unix.Getxattr(real, recordAttr, nil)
	return &tree{root: root, dir: real, links: links, info: info, xattr: !errors.Is(err, unix.ENOTSUP)}, nil
}

// probe finds out what the file system can do. It knows nothing new where no file can be made just now, as on a full disk.
func (t *tree) probe() {
	f, name, err := t.temp(root)
	if err != nil {
		return
	}
	err = unix.Fsetxattr(int(f.Fd()), recordAttr, []byte{recordVersion, 0, 0}, 0)
	t.xattr = t.xattr && !errors.Is(err, unix.ENOTSUP)
	t.probed = err == nil || !t.xattr
	_, err = t.lstat(strings.ToUpper(name))
	t.fold = err == nil
	f.Close()
	t.remove(name) // or Sweep does
}

// errLink says that a name leads over a link where links do nothing.
var errLink = &fs.PathError{Op: "open", Path: "a link", Err: syscall.EACCES}

// at is where a name is, for the os.Root. last says whether a link at its end is followed.
func (t *tree) at(name string, last bool) (string, error) {
	switch t.links {
	case linksDeny:
		return name, t.noLinks(name)
	case linksFollow:
		return t.followed(name, last)
	}
	return name, nil
}

func (t *tree) noLinks(name string) error {
	for end := 0; end < len(name); end++ {
		if name[end] != '/' && end != len(name)-1 {
			continue
		}
		if info, err := t.root.Lstat(strings.TrimSuffix(name[:end+1], "/")); err == nil && info.Mode()&fs.ModeSymlink != 0 {
			return errLink
		}
	}
	return nil
}

func (t *tree) followed(name string, last bool) (string, error) {
	path := filepath.Join(t.dir, name)
	if last {
		if real, err := filepath.EvalSymlinks(path); err == nil || !errors.Is(err, fs.ErrNotExist) {
			return fromRoot(real), err
		}
	}
	if name == root {
		return fromRoot(path), nil
	}
	dir, err := filepath.EvalSymlinks(filepath.Dir(path))
	return fromRoot(filepath.Join(dir, filepath.Base(path))), err
}

func fromRoot(path string) string {
	if path = strings.TrimPrefix(path, "/"); path != "" {
		return path
	}
	return root
}

// stat follows links.
func (t *tree) stat(name string) (fs.FileInfo, error) {
	at, err := t.at(name, true)
	if err != nil {
		return nil, err
	}
	return t.root.Stat(at)
}

// lstat does not.
func (t *tree) lstat(name string) (fs.FileInfo, error) {
	at, err := t.at(name, false)
	if err != nil {
		return nil, err
	}
	return t.root.Lstat(at)
}

// open opens for reading. It does not wait for a pipe.
func (t *tree) open(name string) (*os.File, error) {
	return t.openFile(name, os.O_RDONLY|syscall.O_NONBLOCK, 0)
}

func (t *tree) openFile(name string, flag int, mode fs.FileMode) (*os.File, error) {
	at, err := t.at(name, true)
	if err != nil {
		return nil, err
	}
	return t.root.OpenFile(at, flag, mode)
}

func (t *tree) mkdir(name string, mode fs.FileMode) error {
	at, err := t.at(name, false)
	if err != nil {
		return err
	}
	return t.root.Mkdir(at, mode)
}

func (t *tree) remove(name string) error {
	at, err := t.at(name, false)
	if err != nil {
		return err
	}
	return t.root.Remove(at)
}

// removeAll never follows a link. It ends early with ctx.
func (t *tree) removeAll(ctx context.Context, name string) error {
	at, err := t.at(name, false)
	if err != nil {
		return err
	}
	dir, err := t.open(dirOf(name))
	if err != nil {
		return err
	}
	defer dir.Close()
	if err := thin(ctx, dir, path.Base(name)); err != nil {
		return err
	}
	return t.root.RemoveAll(at) // what was passed over, or says why it stays
}

// thin removes what it can of a name in a directory and of all below it. The only error is that of ctx.
func thin(ctx context.Context, dir *os.File, base string) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	if unix.Unlinkat(int(dir.Fd()), base, 0) != unix.EISDIR {
		return nil
	}
	fd, err := unix.Openat(int(dir.Fd()), base, unix.O_DIRECTORY|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil
	}
	inner := os.NewFile(uintptr(fd), base)
	defer inner.Close()
	for {
		names, end := inner.Readdirnames(1024)
		for _, name := range names {
			if err := thin(ctx, inner, name); err != nil {
				return err
			}
		}
		if end != nil {
			_ = unix.Unlinkat(int(dir.Fd()), base, unix.AT_REMOVEDIR)
			return nil
		}
	}
}

func (t *tree) rename(from, to string) error {
	fromAt, err := t.at(from, false)
	if err != nil {
		return err
	}
	toAt, err := t.at(to, false)
	if err != nil {
		return err
	}
	return t.root.Rename(fromAt, toAt)
}

// link makes a copy of a link.
func (t *tree) link(from, to string) error {
	fromAt, err := t.at(from, false)
	if err != nil {
		return err
	}
	target, err := t.root.Readlink(fromAt)
	if err != nil {
		return err
	}
	toAt, err := t.at(to, false)
	if err != nil {
		return err
	}
	return t.root.Symlink(target, toAt)
}

func (t *tree) setTime(name string, modified time.Time) error {
	at, err := t.at(name, true)
	if err != nil {
		return err
	}
	return t.root.Chtimes(at, time.Time{}, modified)
}

// temp creates a file in a directory under a name that no client sees.
func (t *tree) temp(dir string) (*os.File, string, error) {
	name := join(dir, tempName(tempPrefix))
	f, err := t.openFile(name, os.O_RDWR|os.O_CREATE|os.O_EXCL, 0o666)
	return f, name, err
}

func tempName(prefix string) string { return prefix + strings.ToLower(rand.Text()) }

// sync has a directory on disk with the names in it.
func (t *tree) sync(dir, how string) error {
	if how == syncNone {
		return nil
	}
	f, err := t.open(dir)
	if err != nil {
		return err
	}
	defer f.Close()
	return f.Sync()
}

// syncFile has a file on disk.
func syncFile(f *os.File, how string) error {
	switch how {
	case syncFull:
		return f.Sync()
	case syncData:
		return unix.Fdatasync(int(f.Fd()))
	}
	return nil
}

// entries calls fn for each entry of a directory that is a file, a directory or a link to one of them, with
// what a link leads to. It holds a bounded number of them at once.
func (t *tree) entries(dir string, fn func(base string, info fs.FileInfo) error) error {
	const batch = 64 // few, as ReadDir looks at each of them before it gives the first
	f, err := t.open(dir)
	if err != nil {
		return err
	}
	defer f.Close()
	for {
		some, err := f.ReadDir(batch)
		for _, e := range some {
			info := t.entry(dir, e)
			if info == nil {
				continue
			}
			if err := fn(e.Name(), info); err != nil {
				return err
			}
		}
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
	}
}

// entry is nil for what clients do not see: pipes, and links that lead nowhere.
func (t *tree) entry(dir string, e fs.DirEntry) fs.FileInfo {
	info, err := e.Info()
	if err != nil {
		return nil // it went meanwhile
	}
	if info.Mode()&fs.ModeSymlink != 0 {
		if t.links == linksDeny {
			return nil
		}
		if info, err = t.stat(join(dir, e.Name())); err != nil {
			return nil
		}
	}
	if !info.IsDir() && !info.Mode().IsRegular() {
		return nil
	}
	return info
}

// sweep removes what was being written or deleted when an earlier process ended, and puts back what was being replaced.
func (t *tree) sweep(ctx context.Context, dir string, before time.Time) error {
	f, err := t.open(dir)
	if err != nil {
		return err
	}
	defer f.Close()
	var failed error
	for {
		some, err := f.ReadDir(1024)
		for _, e := range some {
			if ctx.Err() != nil {
				return failed
			}
			name := join(dir, e.Name())
			old := strings.HasPrefix(e.Name(), oldPrefix)
			left := old || strings.HasPrefix(e.Name(), tempPrefix)
			if old {
				failed = errors.Join(failed, t.putBack(dir, name))
			}
			info, statErr := e.Info()
			switch {
			case statErr != nil:
			case left && changed(info).Before(before):
				failed = errors.Join(failed, t.removeAll(ctx, name))
			case !left && e.IsDir():
				failed = errors.Join(failed, t.sweep(ctx, name, before))
			}
		}
		if len(some) == 0 && errors.Is(err, io.EOF) {
			return failed
		}
		if err != nil {
			return errors.Join(failed, err)
		}
	}
}

// changed is when something was last done to a file. Its time of modification is what a client wants it to be.
func changed(info fs.FileInfo) time.Time {
	return time.Unix(info.Sys().(*syscall.Stat_t).Ctim.Unix())
}

// putBack gives what was set aside its name again, if nothing has taken its place. Whoever is just about to put something
// there fails then, and has changed nothing.
func (t *tree) putBack(dir, aside string) error {
	f, err := t.open(aside)
	if err != nil {
		return err
	}
	defer f.Close()
	names, _ := f.Readdirnames(1)
	if len(names) == 0 {
		return t.remove(aside)
	}
	if _, err = t.lstat(join(dir, names[0])); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return errors.Join(t.rename(join(aside, names[0]), join(dir, names[0])), t.remove(aside))
}
