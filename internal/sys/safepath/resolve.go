package safepath

import (
	"errors"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"
)

// maxLinks is the number of symbolic links that Linux follows in one path.
const maxLinks = 40

// resolution is the destination of a path, with the links that led to it.
type resolution struct {
	dir  *element
	name string   // in dir
	file *element // nil if it does not exist

	links        []link // those that are foreign, or that another user could have moved
	exposed      bool   // another user can rename the entries of a directory on the way
	isDescriptor bool   // name is a link in /proc, and file is its target
}

// link is a symbolic link that was followed.
type link struct {
	name       string
	owner      uint32
	dir        unix.Stat_t
	entersProc bool // a link in /proc was followed later, so the directories above the destination are unknown
}

// resolve walks path as the kernel does. The caller must close the result.
func resolve(path string, followLast bool) (*resolution, error) {
	if path == "" {
		return nil, unix.ENOENT
	}

	path = expandProtectedDir(path)
	dir, err := openStart(path)
	if err != nil {
		return nil, err
	}

	r := &resolution{dir: dir}
	if err := r.walk(split(path), followLast); err != nil {
		r.close()
		return nil, err
	}
	return r, nil
}

// openStart opens the directory at which the walk of path starts.
func openStart(path string) (*element, error) {
	if filepath.IsAbs(path) {
		return openElement(unix.AT_FDCWD, "/", 0)
	}
	return openElement(unix.AT_FDCWD, ".", 0)
}

func (r *resolution) walk(names []string, followLast bool) error {
	for followed := 0; followed <= maxLinks; {
		r.name = names[0]
		names = names[1:]
		last := len(names) == 0
		r.exposed = r.exposed || othersCanRename(r.dir.stat)

		next, err := openElement(r.dir.fd, r.name, unix.O_NOFOLLOW)
		if last && errors.Is(err, unix.ENOENT) {
			return nil
		}
		if err != nil {
			return err
		}

		follow := next.isType(unix.S_IFLNK) && (followLast || !last)
		switch {
		case follow && r.dir.isInProc(): // the text of such a link, for example "pipe:[7]", need not be a path
			next.close()
			next, err = openElement(r.dir.fd, r.name, 0)
			if err != nil {
				return err
			}
			r.isDescriptor = last
			for i := range r.links {
				r.links[i].entersProc = true
			}
		case follow:
			target, err := r.readLink(next)
			next.close()
			if err != nil {
				return err
			}
			names = append(split(target), names...)
			followed++
			continue
		case !last: // only O_DIRECTORY triggers an automount
			next.close()
			next, err = openElement(r.dir.fd, r.name, unix.O_NOFOLLOW|unix.O_DIRECTORY)
			if err != nil {
				return err
			}
		}

		if last {
			r.file = next
			return nil
		}
		r.dir.close()
		r.dir = next
	}
	return unix.ELOOP
}

// readLink returns the target of e, and records e unless it is trusted.
func (r *resolution) readLink(e *element) (string, error) {
	if r.exposed || isForeign(e.stat.Uid) {
		r.links = append(r.links, link{name: r.name, owner: e.stat.Uid, dir: r.dir.stat})
	}

	var target [unix.PathMax]byte
	n, err := unix.Readlinkat(e.fd, "", target[:])
	if err != nil {
		return "", err
	}
	return string(target[:n]), nil
}

// ancestry returns the file, if it exists, and the directories above it, up to the first that the caller cannot search.
func (r *resolution) ancestry() ([]unix.Stat_t, error) {
	var all []unix.Stat_t
	if r.file != nil {
		all = append(all, r.file.stat)
	}
	all = append(all, r.dir.stat)

	for up := ".."; ; up += "/.." {
		var parent unix.Stat_t
		err := unix.Fstatat(r.dir.fd, up, &parent, 0)
		switch {
		case errors.Is(err, unix.EACCES):
			return all, nil
		case err != nil:
			return nil, err
		case sameFile(parent, all[len(all)-1]):
			return all, nil
		}
		all = append(all, parent)
	}
}

func (r *resolution) close() {
	r.dir.close()
	if r.file != nil {
		r.file.close()
	}
}

// split returns the elements of path. The first element of an absolute path is "/". The last is neither "/" nor "..", so that
// it does not lead out of its directory.
func split(path string) (names []string) {
	if filepath.IsAbs(path) {
		names = append(names, "/")
	}
	names = append(names, strings.FieldsFunc(path, func(c rune) bool { return c == '/' })...)
	if base := filepath.Base(path); path == "" || base == "/" || base == ".." {
		names = append(names, ".")
	}
	return names
}

// element is a file of any type that is open with O_PATH.
type element struct {
	fd   int
	stat unix.Stat_t
}

func openElement(dir int, name string, flag int) (*element, error) {
	fd, err := openat(dir, name, flag|unix.O_PATH, 0)
	if err != nil {
		return nil, err
	}

	e := &element{fd: fd}
	if err := unix.Fstat(fd, &e.stat); err != nil {
		e.close()
		return nil, err
	}
	return e, nil
}

func (e *element) close() { unix.Close(e.fd) }

func (e *element) isType(fileType uint32) bool { return e.stat.Mode&unix.S_IFMT == fileType }

func (e *element) isInProc() bool {
	var info unix.Statfs_t
	return unix.Fstatfs(e.fd, &info) == nil && info.Type == unix.PROC_SUPER_MAGIC
}

func openat(dir int, name string, flag int, perm uint32) (int, error) {
	for {
		fd, err := unix.Openat(dir, name, flag|unix.O_CLOEXEC, perm)
		if !errors.Is(err, unix.EINTR) {
			return fd, err
		}
	}
}
