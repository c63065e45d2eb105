package webdav

import (
	"errors"
	"io/fs"
	"net/http"
	"strings"

	"github.com/cohortd/cohort/internal/webdav/vobject"
)

// Clients find books in steps: /.well-known/carddav (RFC 6764) leads to a share; there current-user-principal (RFC 5397)
// names the user's principal, and that its home, a collection of books. Here principal and home are one directory:
// webdav-principal-base and the user's name, or the top of the share.

// wellKnown answers where books are. It is asked for at the top of the server, and not below any share.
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

// principal is the path of the user's principal; empty: nobody was asked who it is, or the name has a slash in it and
// could lead into the home of another.
func (c *call) principal() string {
	switch {
	case c.s.cfg.PrincipalBase == "":
		return c.m.prefix + "/"
	case c.user == "" || strings.Contains(c.user, "/"):
		return ""
	}
	return c.s.cfg.PrincipalBase + c.user
}

// home is the path of the collection that the user's books are in.
func (c *call) home() string {
	if p := c.principal(); p != "" {
		return strings.TrimRight(p, "/") + "/"
	}
	return strings.TrimRight(c.s.cfg.PrincipalBase, "/") + "/"
}

// isPrincipal says so of the user's own one.
func (c *call) isPrincipal(name string) bool {
	p := c.principal()
	return p != "" && c.m.collection(name) == strings.TrimRight(p, "/")+"/"
}

// makeHome makes the directory of a user who looks for it the first time.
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

// hidden says whether a name is none that the user can ask for.
func (c *call) hidden(name string) bool { return c.deniedName(name) || c.foreign(name) }

// foreign says whether a name is the home of another user, or in it.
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

// hasHomes says whether the homes of users are below a name: nobody takes all of them away, or along.
func (c *call) hasHomes(name string) bool {
	return c.s.cfg.Homes == homesPrivate && strings.HasPrefix(c.folded(c.s.cfg.PrincipalBase), c.folded(c.m.collection(name)))
}

// mayBeFile refuses a file where homes belong: it would lock their users out, or be in no bill.
func (c *call) mayBeFile() error {
	if c.hasHomes(c.name) || c.s.limitsHome(c.m, c.name) {
		return failText(http.StatusForbidden, "a home is a collection, and so is what homes are in")
	}
	return nil
}

// folded makes paths equal that are one to the file system, or may be.
func (c *call) folded(path string) string {
	if c.t.probed && !c.t.fold {
		return path
	}
	return vobject.Fold(path)
}

// collection is the path of a name, with a slash at its end.
func (m *mount) collection(name string) string {
	if name == root {
		return m.prefix + "/"
	}
	return m.prefix + "/" + name + "/"
}
