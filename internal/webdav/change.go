package webdav

import (
	"context"
	"errors"
	"io/fs"
	"net/http"
)

// serveMkcol handles MKCOL (RFC 4918, section 9.3).
func (c *call) serveMkcol() error {
	p, err := c.newCollection()
	if err != nil {
		return err
	}
	return c.makeCollection(p)
}

// makeCollection creates the requested collection with the dead properties p and writes the response.
func (c *call) makeCollection(p properties) error {
	release, old, err := c.held(c.own(false), c.members(c.name))
	if err != nil {
		return err
	}
	defer release()
	if old != nil {
		return fail(http.StatusMethodNotAllowed)
	}
	if err := c.parentIsThere(c.name); err != nil {
		return err
	}
	if err := c.mayHold(c.name); err != nil {
		return err
	}
	if err := c.forgetStray(c.name); err != nil {
		return err
	}
	if err := c.charged(func() error { return c.makeWith(p) }, change{name: c.name, more: quotaStep}); err != nil {
		if errors.Is(err, fs.ErrExist) { // a dangling symlink
			return fail(http.StatusMethodNotAllowed)
		}
		return err
	}
	if err := c.t.sync(dirOf(c.name), c.s.cfg.Sync); err != nil {
		return err
	}
	c.done(http.StatusCreated)
	return nil
}

// serveDelete handles DELETE, which removes a resource and all its descendants. For a symlink it removes the link,
// never its target.
func (c *call) serveDelete() error {
	if c.name == root {
		return failText(http.StatusForbidden, "the root of a share cannot be deleted")
	}
	if depth := c.depth(); depth != "" && depth != "infinity" && c.isCollection() {
		return failText(http.StatusBadRequest, "DELETE on a collection requires Depth: infinity")
	}
	kind, _ := c.bookAround(c.name) // unreadable properties must not prevent deletion
	release, err := c.hold(append(c.uidTargets(kind, c.name), c.own(true), c.members(c.name))...)
	if err != nil {
		return err
	}
	defer release()
	was, err := c.t.lstat(c.name) // lstat, so that a dangling symlink can be deleted
	if err != nil {
		return err
	}
	info, err := c.look(c.name)
	if err == nil {
		err = c.conditions(info)
	}
	if err != nil {
		return err
	}
	uid := c.leaving(kind)
	if err := c.discard(c.name, was); err != nil {
		return err
	}
	c.indexUID(c.name, uid, true)
	if err := c.s.deps.Locks.Drop(c.r.Context(), c.key(c.name), true); err != nil {
		return err
	}
	if err := c.t.sync(dirOf(c.name), c.s.cfg.Sync); err != nil {
		return err
	}
	c.done(http.StatusNoContent)
	return nil
}

func (c *call) isCollection() bool {
	info := c.resource()
	return info != nil && info.IsDir()
}

// discard atomically removes a file or directory from the share and updates quota usage.
func (c *call) discard(name string, was fs.FileInfo) error {
	weight, err := c.weight(name, was)
	if err != nil {
		return err
	}
	return c.charged(func() error {
		if was.IsDir() {
			return c.discardTree(name)
		}
		if err := c.t.remove(name); err != nil {
			return err
		}
		return c.dead.forget(name, was)
	}, change{name: name, less: weight})
}

// discardTree renames a directory to a hidden temporary name. withQuota removes its contents afterwards.
func (c *call) discardTree(name string) error {
	gone := join(dirOf(name), tempName(tempPrefix))
	if err := c.t.rename(name, gone); err != nil {
		return err
	}
	c.trash = append(c.trash, gone)
	return nil
}

// trashItem is a deleted file or directory that is hidden from clients but still occupies disk space.
type leftover struct {
	*tree
	name string
}

// purge removes a hidden file or directory tree, which can take a long time. If the request is canceled first, because
// the client disconnects or the node shuts down, RunMaintenance continues the work. Sweep removes whatever is left
// after that.
func (c *call) empty(gone string) {
	l := leftover{c.t, gone}
	if c.s.empty(c.r.Context(), l) {
		return
	}
	select {
	case c.s.left <- l:
	default:
	}
}

// purge removes a trash item. It returns false if ctx was canceled first.
func (s *Server) empty(ctx context.Context, l leftover) bool {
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
func (s *Server) emptyLeft(ctx context.Context) {
	for {
		select {
		case l := <-s.left:
			s.empty(ctx, l)
		case <-ctx.Done():
			return
		}
	}
}
