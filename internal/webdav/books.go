package webdav

import (
	"io"
	"io/fs"
	"slices"
	"strings"

	"github.com/cohortd/cohort/internal/webdav/davxml"
	"github.com/cohortd/cohort/internal/webdav/vobject"
)

// Namespaces of books.
const (
	cardSpace     = "urn:ietf:params:xml:ns:carddav"
	calendarSpace = "urn:ietf:params:xml:ns:caldav"
	serverSpace   = "http://calendarserver.org/ns/"
)

// bookKind is what a book is for. A book is a directory whose record says so: it has entries and nothing else.
type bookKind struct {
	element davxml.Name // in its resourcetype
	media   string      // type of its entries
	data    davxml.Name // the property with an entry's text
	inside  string      // the precondition that a collection in it breaks

	supported string // XML that says which data entries can have
	collation string // how texts are compared where a filter does not say
	read      func(data []byte) (entry *vobject.Component, uid string, err error)
	filter    func(k *bookKind, c *call, query *davxml.Element) (matches func(*vobject.Component) bool, err error)
}

var (
	addressBook = &bookKind{
		element: davxml.Name{Space: cardSpace, Local: "addressbook"}, media: "text/vcard", data: davxml.Name{Space: cardSpace, Local: "address-data"},
		inside: "addressbook-collection-location-ok", collation: "i;unicode-casemap", read: vobject.Card, filter: cardFilter,
		supported: `<C:address-data-type xmlns:C="` + cardSpace + `" content-type="text/vcard" version="3.0"/>` +
			`<C:address-data-type xmlns:C="` + cardSpace + `" content-type="text/vcard" version="4.0"/>`,
	}
	bookKinds = []*bookKind{addressBook, calendar}
)

// nameType is live, so no client sets it; in the record of a book it has the name of its kind.
var nameType = davxml.Name{Space: davxml.Namespace, Local: "resourcetype"}

// bookAt is what kind of book a directory is; nil: none. The last answer is remembered: a listing asks for each file.
func (c *call) bookAt(dir string) (*bookKind, error) {
	if c.lastBook.asked && c.lastBook.dir == dir {
		return c.lastBook.kind, nil
	}
	info, err := c.look(dir)
	if err != nil || info == nil || !info.IsDir() {
		return nil, err
	}
	p, err := c.dead.load(dir, info)
	if err != nil {
		return nil, err
	}
	kind := c.s.impliedBook(c.m, dir)
	if own := p.find(nameType); own != nil {
		kind = nil
		for _, k := range bookKinds {
			if k.element.Local == own.value {
				kind = k
			}
		}
	}
	c.lastBook.asked, c.lastBook.dir, c.lastBook.kind = true, dir, kind
	return kind, nil
}

// bookAround is the kind of the book that a name is in, or nil.
func (c *call) bookAround(name string) (*bookKind, error) {
	if name == root {
		return nil, nil
	}
	return c.bookAt(dirOf(name))
}

// takeTypes takes the elements of books out of what the configuration adds to each resourcetype. uWSGI's examples
// call every directory an address book; here those are that stand in a home.
func (s *Server) takeTypes() {
	s.cfg.Types = slices.DeleteFunc(slices.Clone(s.cfg.Types), func(t Type) bool {
		for _, kind := range bookKinds {
			if kind.element == (davxml.Name{Space: t.Space, Local: t.Name}) {
				if s.implied == nil {
					s.implied = kind
				}
				return true
			}
		}
		return false
	})
}

// impliedBook is the kind of a directory that no client made a book.
func (s *Server) impliedBook(m *mount, dir string) *bookKind {
	if s.implied == nil || dir == root {
		return nil
	}
	if !s.isHome(m, strings.TrimRight(m.collection(dirOf(dir)), "/")) {
		return nil
	}
	return s.implied
}

// isHome says whether the path, without a slash at its end, is where somebody's books are.
func (s *Server) isHome(m *mount, at string) bool {
	named := false
	for _, c := range s.cfg.Constants {
		if c.Space == s.implied.element.Space && strings.HasSuffix(c.Name, "-home-set") {
			if named = true; strings.TrimRight(c.Value, "/") == at {
				return true
			}
		}
	}
	if base := s.cfg.PrincipalBase; base != "" {
		user, ok := strings.CutPrefix(at, base)
		return ok && user != "" && !strings.Contains(user, "/")
	}
	return !named && at == m.prefix
}

// readEntry reads a file of a book, with what it was like then.
func (c *call) readEntry(name string) (data []byte, info fs.FileInfo, err error) {
	f, err := c.t.open(name)
	if err != nil {
		return nil, nil, err
	}
	defer f.Close()
	if info, err = f.Stat(); err != nil {
		return nil, nil, err
	}
	if !info.Mode().IsRegular() {
		return nil, nil, fs.ErrNotExist
	}
	data, err = io.ReadAll(io.LimitReader(f, vobject.MostBytes+1))
	return data, info, err
}

// media is the type of a file: that of the book around it, or the one that belongs to its name.
func (c *call) media(name string) string {
	if kind, err := c.bookAround(name); err == nil && kind != nil {
		return kind.media + "; charset=utf-8"
	}
	return c.s.deps.Kind(name)
}
