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
func (c *davRequest) serveWellKnown(path string) bool {
	service, ok := strings.CutPrefix(strings.TrimRight(path, "/"), "/.well-known/")
	if !ok || (service != "carddav" && service != "caldav") || len(c.s.cfg.Mounts) == 0 {
		return false
	}
	m, _ := c.s.mountOf(c.s.cfg.PrincipalBase)
	if c.s.cfg.PrincipalBase == "" || m == nil {
		m, _ = c.s.mountOf(c.s.cfg.Mounts[0].prefix())
	}
	c.w.Header().Set("Location", m.href(root, true))
	c.writeStatus(http.StatusMovedPermanently)
	return true
}

// principal returns the URL path of the user's principal. It returns "" if the user is anonymous, or if the user name
// contains a slash and could therefore point into another user's home.
func (c *davRequest) principal() string {
	switch {
	case c.s.cfg.PrincipalBase == "":
		return c.m.prefix + "/"
	case c.user == "" || strings.Contains(c.user, "/"):
		return ""
	}
	return c.s.cfg.PrincipalBase + c.user
}

// home returns the URL path of the collection that contains the user's address books and calendars.
func (c *davRequest) home() string {
	if p := c.principal(); p != "" {
		return strings.TrimRight(p, "/") + "/"
	}
	return strings.TrimRight(c.s.cfg.PrincipalBase, "/") + "/"
}

// isPrincipal reports whether name is the current user's principal.
func (c *davRequest) isPrincipal(name string) bool {
	p := c.principal()
	return p != "" && c.m.collectionPath(name) == strings.TrimRight(p, "/")+"/"
}

// makeHome creates the user's home directory if it is missing and name is the home or is inside it. If the request itself
// may create or remove name, that is left to the request.
func (c *davRequest) makeHome(name string, createsOrRemoves bool) error {
	if c.s.cfg.PrincipalBase == "" || c.m.readOnly || c.principal() == "" || !strings.HasPrefix(c.m.collectionPath(name), c.home()) {
		return nil
	}
	home, ok := strings.CutPrefix(strings.TrimSuffix(c.home(), "/"), c.m.prefix+"/")
	if !ok { // the share is the home, or is mounted inside it
		return nil
	}
	if info, err := c.statIfExists(home); err != nil || info != nil {
		return err
	}
	for i := 0; i <= len(home); i++ {
		if (i < len(home) && home[i] != '/') || (createsOrRemoves && home[:i] == name) {
			continue
		}
		if err := c.t.mkdir(home[:i], c.dirMode(home[:i])); err != nil && !errors.Is(err, fs.ErrExist) {
			return err
		}
	}
	return nil
}

// isPrivateHome reports whether name is the current user's home and other users must not access it.
func (c *davRequest) isPrivateHome(name string) bool {
	return c.s.cfg.PrincipalBase != "" && c.s.cfg.Homes == homesPrivate && c.isPrincipal(name)
}

// dirMode returns the mode, before the umask, of a new collection. A private home is closed to other local users too.
func (c *davRequest) dirMode(name string) fs.FileMode {
	if c.isPrivateHome(name) {
		return 0o700
	}
	return 0o777
}

// restrictHome sets the mode of a directory that COPY or MOVE has made a private home. A failure is only logged, because
// the change is already visible and some file systems have no modes.
func (c *davRequest) restrictHome(name string) {
	f, err := c.t.open(name)
	if err == nil {
		err = errors.Join(f.Chmod(c.dirMode(name)), f.Close())
	}
	if err != nil {
		c.s.deps.Log.Warn("failed to set the mode of a private home", "path", c.m.collectionPath(name), "err", err)
	}
}

// hidden reports whether the user must not access name, because it is denied or belongs to another user.
func (c *davRequest) hidden(name string) bool { return c.deniedName(name) || c.inOtherHome(name) }

// inOtherHome reports whether name is, or is inside, the private home of another user.
func (c *davRequest) inOtherHome(name string) bool {
	base := c.s.cfg.PrincipalBase
	if base == "" || c.s.cfg.Homes != homesPrivate {
		return false
	}
	path := c.m.collectionPath(name)
	rest, ok := strings.CutPrefix(c.foldPath(path), c.foldPath(base))
	if !ok || rest == "" || rest[0] == '/' {
		return false
	}
	return c.principal() == "" || !strings.HasPrefix(path, base+c.user+"/")
}

// containsHomes reports whether name is an ancestor of the private homes. Such a collection must not be deleted, moved,
// copied or locked.
func (c *davRequest) containsHomes(name string) bool {
	return c.s.cfg.Homes == homesPrivate && strings.HasPrefix(c.foldPath(c.s.cfg.PrincipalBase), c.foldPath(c.m.collectionPath(name)))
}

// checkFileAllowed rejects creating a file in place of a home or its ancestors. The file would lock users out or escape
// quota accounting.
func (c *davRequest) checkFileAllowed() error {
	if c.containsHomes(c.name) || c.s.isQuotaHome(c.m, c.name) {
		return errStatusText(http.StatusForbidden, "a file cannot replace a home collection or its parent")
	}
	return nil
}

// foldPath normalizes the case of a path, unless the file system is known to be case-sensitive.
func (c *davRequest) foldPath(path string) string {
	if c.t.probed && !c.t.caseInsensitive {
		return path
	}
	return vobject.Fold(path)
}

// collectionPath returns the URL path of name with a trailing slash.
func (m *mount) collectionPath(name string) string {
	if name == root {
		return m.prefix + "/"
	}
	return m.prefix + "/" + name + "/"
}
