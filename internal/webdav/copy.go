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

// transfer is a COPY or MOVE that was looked at and may begin.
type transfer struct {
	*call
	source fs.FileInfo // a link is one
	to     string
	there  fs.FileInfo // what is at the destination; nil: nothing
	deep   bool
	way    *arrival // of a copy
	uid    string   // of an entry for a book
}

func (c *call) serveCopy() error {
	deep := true
	switch c.depth() {
	case "", "infinity":
	case "0":
		deep = false
	default:
		return failText(http.StatusBadRequest, "COPY has Depth 0 or infinity")
	}
	t := &transfer{call: c, deep: deep}
	return t.run(t.copy, lock.Target{Path: c.key(c.name), Deep: true, Need: lock.NeedNothing})
}

func (c *call) serveMove() error {
	if depth := c.depth(); depth != "" && depth != "infinity" && c.isCollection() {
		return failText(http.StatusBadRequest, "a collection is moved with Depth infinity")
	}
	if c.name == root {
		return failText(http.StatusForbidden, "the top of a share stays")
	}
	t := &transfer{call: c, deep: true}
	return t.run(t.move, c.own(true), c.members(c.name))
}

// run looks at everything, then acts, and answers.
func (t *transfer) run(act func() error, targets ...lock.Target) error {
	overwrite := strings.ToUpper(t.r.Header.Get("Overwrite"))
	if overwrite != "" && overwrite != "T" && overwrite != "F" {
		return failText(http.StatusBadRequest, "Overwrite is T or F")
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
	// A lock of the destination stays, and is one of what is there now (RFC 4918, 7.6).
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

// destination reads the header of that name.
func (t *transfer) destination() error {
	header := t.r.Header.Get("Destination")
	if header == "" {
		return failText(http.StatusBadRequest, "the header Destination is missing")
	}
	m, to, _, err := t.located(header)
	switch {
	case err != nil:
		return err
	case m != t.m:
		return failText(http.StatusBadGateway, "the destination is not in this share")
	case t.hidden(to) || t.hasHomes(to):
		return failText(http.StatusForbidden, "this share has no such names")
	case t.s.limitsHome(t.m, to):
		return failText(http.StatusForbidden, "a home with a quota is not replaced")
	case to == root || t.name == to || inside(to, t.name) || inside(t.name, to):
		return errOne()
	}
	t.to = to
	return nil
}

// check is everything that can be known before anything is touched.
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
		return nil // it gets another spelling
	case itself:
		return errOne()
	case !overwrite:
		return fail(http.StatusPreconditionFailed)
	}
	t.there = there
	return nil
}

// move renames. Where the file system cannot, it copies and deletes.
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
	if t.there != nil && os.SameFile(t.source, t.there) { // rename(2) leaves two names of one file as they are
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

// changes are what moving means for quotas. What stays in the same areas is not measured.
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

// ownProperties are those of a file; a directory has its own in itself.
func (t *transfer) ownProperties() (properties, error) {
	if t.dead.how == propsOff || !t.source.Mode().IsRegular() {
		return nil, nil
	}
	return t.dead.load(t.name, t.source)
}

// takeAlong puts the sidecar where the file is now.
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

// put gives what has the name from that of the destination. A directory on either side cannot be replaced in one step: what
// is in the way is set aside first, and put back by Sweep if this process ends before the new one is in its place.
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

// copy makes the whole copy under a name that no client sees, and puts it in its place.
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

// copyOne copies a file, a link as a link, or a directory with what is in it. Pipes and the like are left out.
func (t *transfer) copyOne(from, to string, info fs.FileInfo) error {
	if err := t.r.Context().Err(); err != nil {
		return err
	}
	if strings.Count(to, "/") > deepest { // by moves, one copy into the other would deepen a tree without end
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
				continue // it went meanwhile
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

// goesAlong says whether a member of a directory is copied with it: with Depth 0 only the properties of the
// directory are.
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

// copyContent looks at ctx now and then: a large file must not keep a node from stopping.
func copyContent(ctx context.Context, out, in *os.File) error {
	for ctx.Err() == nil {
		_, err := io.CopyN(out, in, copyPiece) // in the kernel, where it can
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
