package webdav

import (
	"context"
	"errors"
	"io/fs"
	"net/http"
)

// serveMkcol makes a collection (RFC 4918, 9.3).
func (c *call) serveMkcol() error {
	p, err := c.newCollection()
	if err != nil {
		return err
	}
	return c.makeCollection(p)
}

// makeCollection makes one that has the properties.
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
		if errors.Is(err, fs.ErrExist) { // a link that leads nowhere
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

// serveDelete takes a resource away, with all below it. A link goes, never what it leads to.
func (c *call) serveDelete() error {
	if c.name == root {
		return failText(http.StatusForbidden, "the top of a share stays")
	}
	if depth := c.depth(); depth != "" && depth != "infinity" && c.isCollection() {
		return failText(http.StatusBadRequest, "a collection is deleted with Depth infinity")
	}
	kind, _ := c.bookAround(c.name) // what cannot be read can be deleted
	release, err := c.hold(append(c.uidTargets(kind, c.name), c.own(true), c.members(c.name))...)
	if err != nil {
		return err
	}
	defer release()
	was, err := c.t.lstat(c.name) // a link that leads nowhere can be deleted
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

// discard takes something away in one step.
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

// discardTree gives a directory a name that no client sees. charged empties it then.
func (c *call) discardTree(name string) error {
	gone := join(dirOf(name), tempName(tempPrefix))
	if err := c.t.rename(name, gone); err != nil {
		return err
	}
	c.trash = append(c.trash, gone)
	return nil
}

// leftover is something that no client sees any more, and that takes room still.
type leftover struct {
	*tree
	name string
}

// empty removes what no client sees any more. That can take long: where the client does not wait for it, or the node stops, the
// request ends, and Count goes on. What is left then is for Sweep.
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

// empty is false if ctx ended first.
func (s *Server) empty(ctx context.Context, l leftover) bool {
	err := l.removeAll(ctx, l.name)
	if err != nil && ctx.Err() != nil {
		return false
	}
	if err != nil {
		s.deps.Log.Warn("what was deleted takes room until it is removed by hand", "dir", l.dir, "name", l.name, "err", err)
	}
	return true
}

// emptyLeft removes what requests have left.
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
