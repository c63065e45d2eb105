package webdav

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"net/url"
	"os"
	"path"
	"slices"
	"strings"
	"syscall"

	"github.com/cohortd/cohort/internal/webdav/lock"
)

// copyMoveOp holds the state of one COPY or MOVE request.
type copyMoveOp struct {
	*davRequest
	source      fs.FileInfo // from lstat: a symlink is not followed
	to          string
	existing    fs.FileInfo // existing destination, or nil
	deep        bool
	reservation *quotaReservation // quota reservation of a copy
	uid         string            // set if the destination is in an address book or calendar
}

func (c *davRequest) serveCopy() error {
	deep := true
	switch c.depth() {
	case "", "infinity":
	case "0":
		deep = false
	default:
		return errStatusText(http.StatusBadRequest, "COPY requires Depth: 0 or infinity")
	}
	t := &copyMoveOp{davRequest: c, deep: deep}
	return t.run(t.copy, lock.Target{Path: c.lockKey(c.name), Deep: true, Access: lock.AccessLock})
}

func (c *davRequest) serveMove() error {
	if depth := c.depth(); depth != "" && depth != "infinity" && c.isCollection() {
		return errStatusText(http.StatusBadRequest, "MOVE on a collection requires Depth: infinity")
	}
	if c.name == root {
		return errStatusText(http.StatusForbidden, "the root of a share cannot be moved")
	}
	t := &copyMoveOp{davRequest: c, deep: true}
	return t.run(t.move, c.selfTarget(true), c.parentTarget(c.name))
}

// run takes the write lease, validates the whole operation, calls act and writes the response.
func (t *copyMoveOp) run(act func() error, targets ...lock.Target) error {
	overwrite := strings.ToUpper(t.r.Header.Get("Overwrite"))
	if overwrite != "" && overwrite != "T" && overwrite != "F" {
		return errStatusText(http.StatusBadRequest, "Overwrite header must be T or F")
	}
	if err := t.parseDestination(); err != nil {
		return err
	}
	if err := t.makeHome(t.to, true); err != nil {
		return err
	}
	kind, err := t.parentCollectionType(t.to)
	if err != nil {
		return err
	}
	targets = append(append(targets, lock.Target{Path: t.lockKey(t.to), Deep: true, Access: lock.AccessWrite}, t.parentTarget(t.to)),
		t.uidTargets(kind, t.to)...)
	release, err := t.acquire(targets...)
	if err != nil {
		return err
	}
	defer release()
	if err := t.check(overwrite != "F"); err != nil {
		return err
	}
	if err := t.validateObject(kind); err != nil {
		return err
	}
	if err := act(); err != nil {
		return err
	}
	if t.source.IsDir() && t.isPrivateHome(t.to) {
		t.restrictHome(t.to)
	}
	t.indexUID(t.to, t.uid, false)
	// A lock rooted at the destination remains and now covers the new resource (RFC 4918, section 7.6).
	if err := t.s.deps.Locks.Drop(t.r.Context(), t.lockKey(t.to), false); err != nil {
		return err
	}
	if err := t.t.sync(dirOf(t.to), t.s.cfg.Sync); err != nil {
		return err
	}
	if t.existing != nil {
		t.writeStatus(http.StatusNoContent)
		return nil
	}
	t.w.Header().Set("Location", t.m.href(t.to, t.source.IsDir()))
	t.writeStatus(http.StatusCreated)
	return nil
}

// parseDestination parses and validates the Destination header.
func (t *copyMoveOp) parseDestination() error {
	header := t.r.Header.Get("Destination")
	if header == "" {
		return errStatusText(http.StatusBadRequest, "missing Destination header")
	}
	m, to, _, err := t.resolveURL(header)
	switch {
	case err != nil:
		return err
	case m != t.m:
		return t.errForeignDestination(header)
	case t.hidden(to) || t.containsHomes(to):
		return errStatusText(http.StatusForbidden, "this name is not allowed in the share")
	case t.s.isQuotaHome(t.m, to):
		return errStatusText(http.StatusForbidden, "a home collection with a quota cannot be replaced")
	case to == root || t.name == to || inside(to, t.name) || inside(t.name, to):
		return errOverlap()
	}
	t.to = to
	return nil
}

// errForeignDestination returns the 502 error for a destination outside the share (RFC 4918, section 9.9.4). A different
// host usually means that a reverse proxy replaced the Host header, so the message names both hosts.
func (t *copyMoveOp) errForeignDestination(destination string) error {
	text := "the destination is not in this share"
	if u, err := url.Parse(destination); err == nil && t.onOtherHost(u) {
		text = fmt.Sprintf("the Destination header names the host %.260q, but the Host header is %.260q; "+
			"a reverse proxy must forward the client's Host header", u.Host, t.r.Host)
	}
	return &statusError{status: http.StatusBadGateway, text: text, err: errors.New(text)}
}

// check performs all validation that is possible before the file system is modified.
func (t *copyMoveOp) check(overwrite bool) error {
	info, err := t.statIfExists(t.name)
	if err != nil {
		return err
	}
	if err := t.checkPreconditions(info); err != nil {
		return err
	}
	t.source, err = t.t.lstat(t.name)
	if err != nil {
		return err
	}
	if err := t.requireParent(t.to); err != nil {
		return err
	}
	if err := t.checkNoOverlap(); err != nil {
		return err
	}
	if err := t.checkRelativeLinks(); err != nil {
		return err
	}
	existing, err := t.t.lstat(t.to)
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ENOTDIR) {
		return nil
	}
	if err != nil {
		return err
	}
	itself, err := t.isSource(existing)
	switch {
	case err != nil:
		return err
	case itself && t.r.Method == "MOVE" && path.Base(t.name) != path.Base(t.to):
		return nil // a rename that changes only the case
	case itself:
		return errOverlap()
	case !overwrite:
		return errStatus(http.StatusPreconditionFailed)
	}
	t.existing = existing
	return nil
}

// move renames the source. Across file systems it copies and then deletes.
func (t *copyMoveOp) move() error {
	p, err := t.sourceProperties()
	if err != nil {
		return err
	}
	changes, err := t.quotaChanges()
	if err != nil {
		return err
	}
	switch err = t.withQuota(func() error { return t.replaceDestination(t.name) }, changes...); {
	case errors.Is(err, syscall.EXDEV):
		if err = t.copy(); err == nil {
			err = t.discard(t.name, t.source)
		}
	case err == nil && !t.source.IsDir():
		err = t.moveSidecar(p)
	}
	if err != nil {
		return err
	}
	if t.existing != nil && os.SameFile(t.source, t.existing) { // rename(2) does nothing for two hard links to one file
		if err := t.t.remove(t.name); err != nil {
			return err
		}
	}
	if err := t.s.deps.Locks.Drop(t.r.Context(), t.lockKey(t.name), true); err != nil {
		return err
	}
	if dirOf(t.name) == dirOf(t.to) {
		return nil
	}
	return t.t.sync(dirOf(t.name), t.s.cfg.Sync)
}

// quotaChanges returns the effect of a move on quota usage. The source is not measured if it stays under the same
// quotas.
func (t *copyMoveOp) quotaChanges() ([]usageChange, error) {
	existing, err := t.chargedTreeSize(t.to, t.existing)
	if err != nil {
		return nil, err
	}
	if slices.Equal(t.quotaRoots(t.name), t.quotaRoots(t.to)) {
		return []usageChange{{name: t.to, removed: existing, moved: true}}, nil
	}
	own, err := t.chargedTreeSize(t.name, t.source)
	return []usageChange{{name: t.name, removed: own}, {name: t.to, added: own, removed: existing}}, err
}

// sourceProperties returns the dead properties of the source if it is a file. A directory contains its own properties,
// so they move with it.
func (t *copyMoveOp) sourceProperties() (properties, error) {
	if t.props.mode == propsOff || !t.source.Mode().IsRegular() {
		return nil, nil
	}
	return t.props.load(t.name, t.source)
}

// moveSidecar transfers the sidecar of a moved file to the file's new name.
func (t *copyMoveOp) moveSidecar(p properties) error {
	if t.props.mode == propsOff || !t.source.Mode().IsRegular() {
		return nil
	}
	if err := t.props.dropSidecar(sidecarOf(t.name, false)); err != nil {
		return err
	}
	if len(p) == 0 {
		return t.props.dropSidecar(sidecarOf(t.to, false))
	}
	return t.props.update(t.to, t.source, p)
}

// replaceDestination renames from to the destination. If either is a directory, rename cannot replace it atomically, so
// the old destination is moved aside first. Sweep restores it if the process dies before the second rename.
func (t *copyMoveOp) replaceDestination(from string) error {
	if t.existing == nil || (!t.existing.IsDir() && !t.source.IsDir()) {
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
	if !t.existing.IsDir() {
		return t.props.deleteProps(t.to, t.existing)
	}
	return nil
}

// copy builds the complete copy under a hidden temporary name and then renames it to the destination.
func (t *copyMoveOp) copy() error {
	existing, err := t.chargedTreeSize(t.to, t.existing)
	if err != nil {
		return err
	}
	t.reservation, err = t.reserveQuota(t.to, existing, -1)
	if err != nil {
		return err
	}
	defer t.reservation.release()
	temp := join(dirOf(t.to), tempName(tempPrefix))
	err = t.copyOne(t.name, temp, t.source)
	if err == nil && t.leaseLost.Load() {
		err = lock.ErrNoQuorum
	}
	if err == nil {
		err = t.withQuota(func() error {
			return t.replaceDestination(temp)
		}, usageChange{name: t.to, added: t.reservation.reserved(), removed: existing})
	}
	if err != nil {
		t.purge(temp)
		return err
	}
	if !t.source.Mode().IsRegular() {
		return nil
	}
	p, err := t.sourceProperties()
	if err != nil {
		return err
	}
	if len(p) == 0 && t.existing == nil {
		return t.dropStaleSidecar(t.to)
	}
	return t.props.update(t.to, t.source, p)
}

// copyOne copies a file, a symlink (as a link) or a directory tree. Special files such as FIFOs are skipped.
func (t *copyMoveOp) copyOne(from, to string, info fs.FileInfo) error {
	if err := t.r.Context().Err(); err != nil {
		return err
	}
	if strings.Count(to, "/") > maxCopyDepth { // repeated MOVE and COPY could otherwise nest a tree without limit
		return errStatus(http.StatusRequestURITooLong)
	}
	if err := t.reservation.add(chargedSize(info)); err != nil {
		return err
	}
	switch {
	case info.IsDir():
		return t.copyDirectory(from, to, info)
	case info.Mode()&fs.ModeSymlink != 0 && t.t.links != linksDeny:
		return t.t.copyLink(from, to)
	case info.Mode().IsRegular():
		return t.copyFile(from, to, info)
	}
	return nil
}

func (t *copyMoveOp) copyDirectory(from, to string, info fs.FileInfo) error {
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
		entries, err := f.ReadDir(256)
		for _, e := range entries {
			if !t.shouldCopy(e.Name(), from) {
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
func (t *copyMoveOp) shouldCopy(base, dir string) bool {
	if base == stateDir || quotaExempt(base) {
		return false
	}
	return t.deep || base == sidecarDir || (strings.HasSuffix(dir, "/"+sidecarDir) && base == "self") || (dir == sidecarDir && base == "self")
}

func (t *copyMoveOp) copyFile(from, to string, info fs.FileInfo) error {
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
	if err := t.props.copyAttribute(in, out); err != nil {
		return err
	}
	if info, err = in.Stat(); err != nil {
		return err
	}
	t.props.saveChecksums(out, loadChecksums(in, info))
	return syncFile(out, t.s.cfg.Sync)
}

const copyChunkSize = 64 << 20

// copyContent copies a file in chunks and checks ctx between them, so that a large file does not delay shutdown.
func copyContent(ctx context.Context, out, in *os.File) error {
	for ctx.Err() == nil {
		_, err := io.CopyN(out, in, copyChunkSize) // copies inside the kernel where possible
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
	}
	return ctx.Err()
}

func (t *copyMoveOp) copyAttribute(from, to string) error {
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
	return t.props.copyAttribute(in, out)
}
