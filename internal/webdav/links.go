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

// errOne is the answer where a COPY or MOVE would destroy what it is about.
func errOne() error {
	return failText(http.StatusForbidden, "source and destination are one, or one is in the other")
}

// apart refuses what the names do not show: a link leads from one to the other.
func (t *transfer) apart() error {
	from, err := t.t.followed(t.name, true)
	if err != nil {
		return err
	}
	to, err := t.t.followed(t.to, false)
	if err == nil && (from == to || inside(from, to) || t.source.IsDir() && inside(to, from)) { // a link can be in what it leads to
		err = errOne()
	}
	return err
}

// isSource says whether what is at the destination is the source itself, and not another name of the same file: the directory
// heeds no case, or is there twice.
func (t *transfer) isSource(there fs.FileInfo) (bool, error) {
	if !os.SameFile(t.source, there) || there.IsDir() {
		return os.SameFile(t.source, there), nil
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

// keepsLinks refuses to take relative links to where they would lead elsewhere. Nothing but that keeps a client in a share whose
// links work wherever they lead.
func (t *transfer) keepsLinks() error {
	if t.t.links != linksFollow || !t.deep && t.source.IsDir() {
		return nil
	}
	from, err := t.t.followed(dirOf(t.name), true)
	if err != nil {
		return err
	}
	to, err := t.t.followed(dirOf(t.to), true)
	if err != nil || from == to {
		return err
	}
	stray, err := t.t.hasStray(t.r.Context(), t.name, t.source, -1)
	if stray {
		return failText(http.StatusForbidden, "a relative link would lead elsewhere from there")
	}
	return err
}

// hasStray says whether a name is a link that leads out of what is moved or has one in it. The name is so many directories deep in
// that; it is that itself with -1.
func (t *tree) hasStray(ctx context.Context, name string, info fs.FileInfo, depth int) (bool, error) {
	if err := ctx.Err(); err != nil {
		return false, err
	}
	if info.Mode()&fs.ModeSymlink != 0 {
		at, err := t.at(name, false)
		if err != nil {
			return false, err
		}
		target, err := t.root.Readlink(at)
		return err == nil && leadsOut(target, depth), err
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
		some, err := f.ReadDir(256)
		for _, e := range some {
			if !e.IsDir() && e.Type()&fs.ModeSymlink == 0 {
				continue
			}
			inner, err := e.Info()
			if err != nil {
				continue // it went meanwhile
			}
			if stray, err := t.hasStray(ctx, join(name, e.Name()), inner, depth+1); stray || err != nil {
				return stray, err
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

// leadsOut says whether a link, so many directories deep in a tree, may lead out of it by a way that depends on where the tree is.
func leadsOut(target string, depth int) bool {
	if path.IsAbs(target) {
		return false
	}
	for segment := range strings.SplitSeq(target, "/") {
		switch segment {
		case "", ".":
		case "..":
			depth--
		default:
			depth = min(depth, 0) // it may be a link itself: what is above it is anywhere
		}
	}
	return depth < 0
}
