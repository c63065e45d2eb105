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
	"syscall"

	"github.com/cohortd/cohort/internal/webdav/lock"
)

// copyMoveOp holds the state of one COPY or MOVE request.
type transfer struct {
	*call
	source fs.FileInfo // from lstat: a symlink is not followed
	to     string
	there  fs.FileInfo // existing destination, or nil
	deep   bool
	way    *arrival // quota reservation of a copy
	uid    string   // set if the destination is in an address book or calendar
}

func (c *call) serveCopy() error {
	deep := true
	switch c.depth() {
	case "", "infinity":
	case "0":
		deep = false
	default:
		return failText(http.StatusBadRequest, "COPY requires Depth: 0 or infinity")
	}
	t := &transfer{call: c, deep: deep}
	return t.run(t.copy, lock.Target{Path: c.key(c.name), Deep: true, Need: lock.NeedNothing})
}

func (c *call) serveMove() error {
	if depth := c.depth(); depth != "" && depth != "infinity" && c.isCollection() {
		return failText(http.StatusBadRequest, "MOVE on a collection requires Depth: infinity")
	}
	if c.name == root {
		return failText(http.StatusForbidden, "the root of a share cannot be moved")
	}
	t := &transfer{call: c, deep: true}
	return t.run(t.move, c.own(true), c.members(c.name))
}

// run takes the write lease, validates the whole operation, calls act and writes the response.
func (t *transfer) run(act func() error, targets ...lock.Target) error {
	overwrite := strings.ToUpper(t.r.Header.Get("Overwrite"))
	if overwrite != "" && overwrite != "T" && overwrite != "F" {
		return failText(http.StatusBadRequest, "Overwrite header must be T or F")
	}
	if err := t.destination(); err != nil {
		return err
	}
	kind, err := t.bookAround(t.to)
	if err != nil {
		return err
	}
	targets = append(append(targets, lock.Target{Path: t.key(t.to), Deep: true, Need: lock.NeedWrite}, t.members(t.to)), t.uidTargets(kind, t.to)...)
	release, err := t.hold(targets...)
	if err != nil {
		return err
	}
	defer release()
	if err := t.check(overwrite != "F"); err != nil {
		return err
	}
	if err := t.fits(kind); err != nil {
		return err
	}
	if err := act(); err != nil {
		return err
	}
	t.indexUID(t.to, t.uid, false)
	// A lock rooted at the destination remains and now covers the new resource (RFC 4918, section 7.6).
	if err := t.s.deps.Locks.Drop(t.r.Context(), t.key(t.to), false); err != nil {
		return err
	}
	if err := t.t.sync(dirOf(t.to), t.s.cfg.Sync); err != nil {
		return err
	}
	if t.there != nil {
		t.done(http.StatusNoContent)
		return nil
	}
	t.w.Header().Set("Location", t.m.href(t.to, t.source.IsDir()))
	t.done(http.StatusCreated)
	return nil
}

// parseDestination parses and validates the Destination header.
func (t *transfer) destination() error {
	header := t.r.Header.Get("Destination")
	if header == "" {
		return failText(http.StatusBadRequest, "missing Destination header")
	}
	m, to, _, err := t.located(header)
	switch {
	case err != nil:
		return err
	case m != t.m:
		return failText(http.StatusBadGateway, "the destination is not in this share")
	case t.hidden(to) || t.hasHomes(to):
		return failText(http.StatusForbidden, "this name is not allowed in the share")
	case t.s.limitsHome(t.m, to):
		return failText(http.StatusForbidden, "a home collection with a quota cannot be replaced")
	case to == root || t.name == to || inside(to, t.name) || inside(t.name, to):
		return errOne()
	}
	t.to = to
	return nil
}

// check performs all validation that is possible before the file system is modified.
func (t *transfer) check(overwrite bool) error {
	info, err := t.look(t.name)
	if err != nil {
		return err
	}
	if err := t.conditions(info); err != nil {
		return err
	}
	if t.source, err = t.t.lstat(t.name); err != nil {
		return err
	}
	if err := t.parentIsThere(t.to); err != nil {
		return err
	}
	if err := t.apart(); err != nil {
		return err
	}
	if err := t.keepsLinks(); err != nil {
		return err
	}
	there, err := t.t.lstat(t.to)
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ENOTDIR) {
		return nil
	}
	if err != nil {
		return err
	}
	itself, err := t.isSource(there)
	switch {
	case err != nil:
		return err
	case itself && t.r.Method == "MOVE" && path.Base(t.name) != path.Base(t.to):
		return nil // a rename that changes only the case
	case itself:
		return errOne()
	case !overwrite:
		return fail(http.StatusPreconditionFailed)
	}
	t.there = there
	return nil
}

// move renames the source. Across file systems it copies and then deletes.
func (t *transfer) move() error {
	p, err := t.ownProperties()
	if err != nil {
		return err
	}
	changes, err := t.changes()
	if err != nil {
		return err
	}
	switch err = t.charged(func() error { return t.put(t.name) }, changes...); {
	case errors.Is(err, syscall.EXDEV):
		if err = t.copy(); err == nil {
			err = t.discard(t.name, t.source)
		}
	case err == nil && !t.source.IsDir():
		err = t.takeAlong(p)
	}
	if err != nil {
		return err
	}
	if t.there != nil && os.SameFile(t.source, t.there) { // rename(2) does nothing for two hard links to one file
		if err := t.t.remove(t.name); err != nil {
			return err
		}
	}
	if err := t.s.deps.Locks.Drop(t.r.Context(), t.key(t.name), true); err != nil {
		return err
	}
	if dirOf(t.name) == dirOf(t.to) {
		return nil
	}
	return t.t.sync(dirOf(t.name), t.s.cfg.Sync)
}

// quotaChanges returns the effect of a move on quota usage. The source is not measured if it stays under the same
// quotas.
func (t *transfer) changes() ([]change, error) {
	there, err := t.weight(t.to, t.there)
	if err != nil {
		return nil, err
	}
	if slices.Equal(t.areas(t.name), t.areas(t.to)) {
		return []change{{name: t.to, less: there, moved: true}}, nil
	}
	own, err := t.weight(t.name, t.source)
	return []change{{name: t.name, less: own}, {name: t.to, more: own, less: there}}, err
}

// sourceProperties returns the dead properties of the source if it is a file. A directory contains its own properties,
// so they move with it.
func (t *transfer) ownProperties() (properties, error) {
	if t.dead.how == propsOff || !t.source.Mode().IsRegular() {
		return nil, nil
	}
	return t.dead.load(t.name, t.source)
}

// moveSidecar transfers the sidecar of a moved file to the file's new name.
func (t *transfer) takeAlong(p properties) error {
	if t.dead.how == propsOff || !t.source.Mode().IsRegular() {
		return nil
	}
	if err := t.dead.dropSidecar(sidecarOf(t.name, false)); err != nil {
		return err
	}
	if len(p) == 0 {
		return t.dead.dropSidecar(sidecarOf(t.to, false))
	}
	return t.dead.update(t.to, t.source, p)
}

// replaceDestination renames from to the destination. If either is a directory, rename cannot replace it atomically, so
// the old destination is moved aside first. Sweep restores it if the process dies before the second rename.
func (t *transfer) put(from string) error {
	if t.there == nil || !t.there.IsDir() && !t.source.IsDir() {
		return t.t.rename(from, t.to)
	}
	aside := join(dirOf(t.to), tempName(oldPrefix))
	kept := join(aside, path.Base(t.to))
	if err := t.t.mkdir(aside, 0o700); err != nil {
		return err
	}
	err := t.t.rename(t.to, kept)
	if err == nil {
		if err = t.t.rename(from, t.to); err != nil {
			err = errors.Join(err, t.t.rename(kept, t.to))
		}
	}
	if err != nil {
		return errors.Join(err, t.t.remove(aside))
	}
	if err := t.discardTree(aside); err != nil {
		return err
	}
	if !t.there.IsDir() {
		return t.dead.forget(t.to, t.there)
	}
	return nil
}

// copy builds the complete copy under a hidden temporary name and then renames it to the destination.
func (t *transfer) copy() error {
	there, err := t.weight(t.to, t.there)
	if err != nil {
		return err
	}
	if t.way, err = t.arrive(t.to, there, -1); err != nil {
		return err
	}
	defer t.way.end()
	temp := join(dirOf(t.to), tempName(tempPrefix))
	err = t.copyOne(t.name, temp, t.source)
	if err == nil && t.lost.Load() {
		err = lock.ErrNoQuorum
	}
	if err == nil {
		err = t.charged(func() error { return t.put(temp) }, change{name: t.to, more: t.way.taken(), less: there})
	}
	if err != nil {
		t.empty(temp)
		return err
	}
	if !t.source.Mode().IsRegular() {
		return nil
	}
	p, err := t.ownProperties()
	if err != nil {
		return err
	}
	if len(p) == 0 && t.there == nil {
		return t.forgetStray(t.to)
	}
	return t.dead.update(t.to, t.source, p)
}

// copyOne copies a file, a symlink (as a link) or a directory tree. Special files such as FIFOs are skipped.
func (t *transfer) copyOne(from, to string, info fs.FileInfo) error {
	if err := t.r.Context().Err(); err != nil {
		return err
	}
	if strings.Count(to, "/") > deepest { // repeated MOVE and COPY could otherwise nest a tree without limit
		return fail(http.StatusRequestURITooLong)
	}
	if err := t.way.add(taken(info)); err != nil {
		return err
	}
	switch {
	case info.IsDir():
		return t.copyDirectory(from, to, info)
	case info.Mode()&fs.ModeSymlink != 0 && t.t.links != linksDeny:
		return t.t.link(from, to)
	case info.Mode().IsRegular():
		return t.copyFile(from, to, info)
	}
	return nil
}

func (t *transfer) copyDirectory(from, to string, info fs.FileInfo) error {
	if err := t.t.mkdir(to, info.Mode().Perm()|0o700); err != nil {
		return err
	}
	if err := t.copyAttribute(from, to); err != nil {
		return err
	}
	f, err := t.t.open(from)
	if err != nil {
		return err
	}
	defer f.Close()
	for {
		some, err := f.ReadDir(256)
		for _, e := range some {
			if !t.goesAlong(e.Name(), from) {
				continue
			}
			inner, err := e.Info()
			if err != nil {
				continue // deleted concurrently
			}
			if err := t.copyOne(join(from, e.Name()), join(to, e.Name()), inner); err != nil {
				return err
			}
		}
		if errors.Is(err, io.EOF) {
			return t.t.sync(to, t.s.cfg.Sync)
		}
		if err != nil {
			return err
		}
	}
}

// shouldCopy reports whether a directory entry is part of the copy. With Depth: 0, only the directory's own properties
// are.
func (t *transfer) goesAlong(base, dir string) bool {
	if base == stateDir || free(base) {
		return false
	}
	return t.deep || base == sidecarDir || strings.HasSuffix(dir, "/"+sidecarDir) && base == "self" || dir == sidecarDir && base == "self"
}

func (t *transfer) copyFile(from, to string, info fs.FileInfo) error {
	in, err := t.t.open(from)
	if err != nil {
		return err
	}
	defer in.Close()
	out, err := t.t.openFile(to, os.O_WRONLY|os.O_CREATE|os.O_EXCL, info.Mode().Perm())
	if err != nil {
		return err
	}
	defer out.Close()
	if err := copyContent(t.r.Context(), out, in); err != nil {
		return err
	}
	if err := t.dead.copyAttribute(in, out); err != nil {
		return err
	}
	if info, err = in.Stat(); err != nil {
		return err
	}
	t.dead.keepSums(out, keptSums(in, info))
	return syncFile(out, t.s.cfg.Sync)
}

const copyPiece = 64 << 20

// copyContent copies a file in chunks and checks ctx between them, so that a large file does not delay shutdown.
func copyContent(ctx context.Context, out, in *os.File) error {
	for ctx.Err() == nil {
		_, err := io.CopyN(out, in, copyPiece) // copies inside the kernel where possible
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
	}
	return ctx.Err()
}

func (t *transfer) copyAttribute(from, to string) error {
	in, err := t.t.open(from)
	if err != nil {
		return err
	}
	defer in.Close()
	out, err := t.t.open(to)
	if err != nil {
		return err
	}
	defer out.Close()
	return t.dead.copyAttribute(in, out)
}
