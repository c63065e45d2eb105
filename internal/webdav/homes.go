package webdav

import (
	"errors"
	"io/fs"
	"net/http"
	"strings"

	"github.com/cohortd/cohort/internal/webdav/vobject"
)

// CardDAV and CalDAV clients discover collections in steps. /.well-known/carddav (RFC 6764) redirects to a share.
// There, current-user-principal (RFC 5397) gives the user's principal, whose home set is the collection that contains
// the user's address books and calendars. In cohort, the principal and the home are the same directory:
// webdav-principal-base followed by the user name, or else the root of the share.

// serveWellKnown redirects /.well-known/carddav and /.well-known/caldav to a share, and reports whether it handled the
// request. These paths are relative to the server root, not to a share.
func (c *call) wellKnown(path string) bool {
	service, ok := strings.CutPrefix(strings.TrimRight(path, "/"), "/.well-known/")
	if !ok || service != "carddav" && service != "caldav" || len(c.s.cfg.Mounts) == 0 {
		return false
	}
	m, _ := c.s.mountOf(c.s.cfg.PrincipalBase)
	if c.s.cfg.PrincipalBase == "" || m == nil {
		m, _ = c.s.mountOf(c.s.cfg.Mounts[0].prefix())
	}
	c.w.Header().Set("Location", m.href(root, true))
	c.done(http.StatusMovedPermanently)
	return true
}

// principal returns the URL path of the user's principal. It returns "" if the user is anonymous, or if the user name
// contains a slash and could therefore point into another user's home.
func (c *call) principal() string {
	switch {
	case c.s.cfg.PrincipalBase == "":
		return c.m.prefix + "/"
	case c.user == "" || strings.Contains(c.user, "/"):
		return ""
	}
	return c.s.cfg.PrincipalBase + c.user
}

// home returns the URL path of the collection that contains the user's address books and calendars.
func (c *call) home() string {
	if p := c.principal(); p != "" {
		return strings.TrimRight(p, "/") + "/"
	}
	return strings.TrimRight(c.s.cfg.PrincipalBase, "/") + "/"
}

// isPrincipal reports whether name is the current user's principal.
func (c *call) isPrincipal(name string) bool {
	p := c.principal()
	return p != "" && c.m.collection(name) == strings.TrimRight(p, "/")+"/"
}

// makeHome creates the user's home directory the first time that the user requests it.
func (c *call) makeHome() error {
	if c.s.cfg.PrincipalBase == "" || c.m.readOnly || !c.isPrincipal(c.name) || c.name == root || c.deniedName(c.name) {
		return nil
	}
	if info, err := c.look(c.name); err != nil || info != nil {
		return err
	}
	for i := 0; i <= len(c.name); i++ {
		if i < len(c.name) && c.name[i] != '/' {
			continue
		}
		if err := c.t.mkdir(c.name[:i], 0o777); err != nil && !errors.Is(err, fs.ErrExist) {
			return err
		}
	}
	return nil
}

// hidden reports whether the user must not access name, because it is denied or belongs to another user.
func (c *call) hidden(name string) bool { return c.deniedName(name) || c.foreign(name) }

// inOtherHome reports whether name is, or is inside, the private home of another user.
func (c *call) foreign(name string) bool {
	base := c.s.cfg.PrincipalBase
	if base == "" || c.s.cfg.Homes != homesPrivate {
		return false
	}
	path := c.m.collection(name)
	rest, ok := strings.CutPrefix(c.folded(path), c.folded(base))
	if !ok || rest == "" || rest[0] == '/' {
		return false
	}
	return c.principal() == "" || !strings.HasPrefix(path, base+c.user+"/")
}

// containsHomes reports whether name is an ancestor of the private homes. Such a collection must not be deleted, moved,
// copied or locked.
func (c *call) hasHomes(name string) bool {
	return c.s.cfg.Homes == homesPrivate && strings.HasPrefix(c.folded(c.s.cfg.PrincipalBase), c.folded(c.m.collection(name)))
}

// checkFileAllowed rejects creating a file in place of a home or its ancestors. The file would lock users out or escape
// quota accounting.
func (c *call) mayBeFile() error {
	if c.hasHomes(c.name) || c.s.limitsHome(c.m, c.name) {
		return failText(http.StatusForbidden, "a file cannot replace a home collection or its parent")
	}
	return nil
}

// foldPath normalizes the case of a path, unless the file system is known to be case-sensitive.
func (c *call) folded(path string) string {
	if c.t.probed && !c.t.fold {
		return path
	}
	return vobject.Fold(path)
}

// collectionPath returns the URL path of name with a trailing slash.
func (m *mount) collection(name string) string {
	if name == root {
		return m.prefix + "/"
	}
	return m.prefix + "/" + name + "/"
}
