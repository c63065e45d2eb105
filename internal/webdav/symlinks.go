package webdav

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"net/http"
	"os"
	"path"
	"slices"
	"strings"
)

// errOverlap returns the error for a COPY or MOVE that would destroy its own source.
func errOverlap() error {
	return errStatusText(http.StatusForbidden, "source and destination are the same, or one contains the other")
}

// checkNoOverlap rejects a source and destination that overlap once symlinks are resolved.
func (t *copyMoveOp) checkNoOverlap() error {
	from, err := t.t.evalSymlinks(t.name, true)
	if err != nil {
		return err
	}
	to, err := t.t.evalSymlinks(t.to, false)
	if err == nil && (from == to || inside(from, to) || (t.source.IsDir() && inside(to, from))) { // a symlink may be inside its own target
		err = errOverlap()
	}
	return err
}

// isSource reports whether the existing destination is the same directory entry as the source, as opposed to a hard
// link to it. That happens if the directory is case-insensitive or reachable by two paths.
func (t *copyMoveOp) isSource(existing fs.FileInfo) (bool, error) {
	if !os.SameFile(t.source, existing) || existing.IsDir() {
		return os.SameFile(t.source, existing), nil
	}
	from, err := t.t.stat(dirOf(t.name))
	if err != nil {
		return false, err
	}
	to, err := t.t.stat(dirOf(t.to))
	if err != nil || !os.SameFile(from, to) {
		return false, err
	}
	dir, err := t.t.open(dirOf(t.to))
	if err != nil {
		return false, err
	}
	defer dir.Close()
	names, err := dir.Readdirnames(-1)
	return path.Base(t.name) == path.Base(t.to) || !slices.Contains(names, path.Base(t.name)) || !slices.Contains(names, path.Base(t.to)), err
}

// checkRelativeLinks rejects copying or moving relative symlinks to a place where they would have a different target.
// When all symlinks are followed, this check is the only thing that confines a client to the share.
func (t *copyMoveOp) checkRelativeLinks() error {
	if t.t.links != linksFollow || (!t.deep && t.source.IsDir()) {
		return nil
	}
	from, err := t.t.evalSymlinks(dirOf(t.name), true)
	if err != nil {
		return err
	}
	to, err := t.t.evalSymlinks(dirOf(t.to), true)
	if err != nil || from == to {
		return err
	}
	escapes, err := t.t.hasEscapingLink(t.r.Context(), t.name, t.source, -1)
	if escapes {
		return errStatusText(http.StatusForbidden, "a relative symlink would point to a different target at the destination")
	}
	return err
}

// hasEscapingLink reports whether name is, or contains, a relative symlink that points outside the tree being moved.
// depth is the number of directories between the tree's root and name, or -1 for the root itself.
func (t *shareFS) hasEscapingLink(ctx context.Context, name string, info fs.FileInfo, depth int) (bool, error) {
	if err := ctx.Err(); err != nil {
		return false, err
	}
	if info.Mode()&fs.ModeSymlink != 0 {
		at, err := t.resolve(name, false)
		if err != nil {
			return false, err
		}
		target, err := t.root.Readlink(at)
		return err == nil && linkEscapes(target, depth), err
	}
	if !info.IsDir() {
		return false, nil
	}
	f, err := t.open(name)
	if err != nil {
		return false, err
	}
	defer f.Close()
	for {
		entries, err := f.ReadDir(256)
		for _, e := range entries {
			if !e.IsDir() && e.Type()&fs.ModeSymlink == 0 {
				continue
			}
			inner, err := e.Info()
			if err != nil {
				continue // deleted concurrently
			}
			if escapes, err := t.hasEscapingLink(ctx, join(name, e.Name()), inner, depth+1); escapes || err != nil {
				return escapes, err
			}
		}
		if err != nil {
			if errors.Is(err, io.EOF) {
				err = nil
			}
			return false, err
		}
	}
}

// linkEscapes reports whether a symlink, depth directories inside a tree, may point outside the tree by a relative
// path.
func linkEscapes(target string, depth int) bool {
	if path.IsAbs(target) {
		return false
	}
	for segment := range strings.SplitSeq(target, "/") {
		switch segment {
		case "", ".":
		case "..":
			depth--
		default:
			depth = min(depth, 0) // this segment may be a symlink, whose parent could be anywhere
		}
	}
	return depth < 0
}
