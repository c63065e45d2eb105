package webdav

import (
	"context"
	"errors"
	"io/fs"
	"net/http"
)

// serveMkcol handles MKCOL (RFC 4918, section 9.3).
func (c *davRequest) serveMkcol() error {
	p, err := c.parseMkcol()
	if err != nil {
		return err
	}
	return c.makeCollection(p)
}

// makeCollection creates the requested collection with the dead properties p and writes the response.
func (c *davRequest) makeCollection(p properties) error {
	release, old, err := c.acquireAndCheck(c.selfTarget(false), c.parentTarget(c.name))
	if err != nil {
		return err
	}
	defer release()
	if old != nil {
		return errStatus(http.StatusMethodNotAllowed)
	}
	if err := c.requireParent(c.name); err != nil {
		return err
	}
	if err := c.checkCollectionAllowed(c.name); err != nil {
		return err
	}
	if err := c.dropStaleSidecar(c.name); err != nil {
		return err
	}
	if err := c.withQuota(func() error { return c.mkdirWithProps(p) }, usageChange{name: c.name, added: quotaBlock}); err != nil {
		if errors.Is(err, fs.ErrExist) { // a dangling symlink
			return errStatus(http.StatusMethodNotAllowed)
		}
		return err
	}
	if err := c.t.sync(dirOf(c.name), c.s.cfg.Sync); err != nil {
		return err
	}
	c.writeStatus(http.StatusCreated)
	return nil
}

// serveDelete handles DELETE, which removes a resource and all its descendants. For a symlink it removes the link,
// never its target.
func (c *davRequest) serveDelete() error {
	if c.name == root {
		return errStatusText(http.StatusForbidden, "the root of a share cannot be deleted")
	}
	if depth := c.depth(); depth != "" && depth != "infinity" && c.isCollection() {
		return errStatusText(http.StatusBadRequest, "DELETE on a collection requires Depth: infinity")
	}
	kind, _ := c.parentCollectionType(c.name) // unreadable properties must not prevent deletion
	release, err := c.acquire(append(c.uidTargets(kind, c.name), c.selfTarget(true), c.parentTarget(c.name))...)
	if err != nil {
		return err
	}
	defer release()
	prev, err := c.t.lstat(c.name) // lstat, so that a dangling symlink can be deleted
	if err != nil {
		return err
	}
	info, err := c.statIfExists(c.name)
	if err == nil {
		err = c.checkPreconditions(info)
	}
	if err != nil {
		return err
	}
	uid := c.uidBeforeDelete(kind)
	if err := c.discard(c.name, prev); err != nil {
		return err
	}
	c.indexUID(c.name, uid, true)
	if err := c.s.deps.Locks.Drop(c.r.Context(), c.lockKey(c.name), true); err != nil {
		return err
	}
	if err := c.t.sync(dirOf(c.name), c.s.cfg.Sync); err != nil {
		return err
	}
	c.writeStatus(http.StatusNoContent)
	return nil
}

func (c *davRequest) isCollection() bool {
	info := c.resource()
	return info != nil && info.IsDir()
}

// discard atomically removes a file or directory from the share and updates quota usage.
func (c *davRequest) discard(name string, prev fs.FileInfo) error {
	size, err := c.chargedTreeSize(name, prev)
	if err != nil {
		return err
	}
	return c.withQuota(func() error {
		if prev.IsDir() {
			return c.discardTree(name)
		}
		if err := c.t.remove(name); err != nil {
			return err
		}
		return c.props.deleteProps(name, prev)
	}, usageChange{name: name, removed: size})
}

// discardTree renames a directory to a hidden temporary name. withQuota removes its contents afterwards.
func (c *davRequest) discardTree(name string) error {
	gone := join(dirOf(name), tempName(tempPrefix))
	if err := c.t.rename(name, gone); err != nil {
		return err
	}
	c.trash = append(c.trash, gone)
	return nil
}

// trashItem is a deleted file or directory that is hidden from clients but still occupies disk space.
type trashItem struct {
	*shareFS
	name string
}

// purge removes a hidden file or directory tree, which can take a long time. If the request is canceled first, because
// the client disconnects or the node shuts down, RunMaintenance continues the work. Sweep removes whatever is left
// after that.
func (c *davRequest) purge(gone string) {
	l := trashItem{c.t, gone}
	if c.s.purge(c.r.Context(), l) {
		return
	}
	select {
	case c.s.trashQueue <- l:
	default:
	}
}

// purge removes a trash item. It returns false if ctx was canceled first.
func (s *Server) purge(ctx context.Context, l trashItem) bool {
	err := l.removeAll(ctx, l.name)
	if err != nil && ctx.Err() != nil {
		return false
	}
	if err != nil {
		s.deps.Log.Warn("failed to remove deleted files; remove them manually to free disk space", "dir", l.dir, "name", l.name, "err", err)
	}
	return true
}

// purgeQueued removes the trash items that canceled requests left behind, until ctx is canceled.
func (s *Server) purgeQueued(ctx context.Context) {
	for {
		select {
		case l := <-s.trashQueue:
			s.purge(ctx, l)
		case <-ctx.Done():
			return
		}
	}
}
