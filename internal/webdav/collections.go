package webdav

import (
	"io"
	"io/fs"
	"slices"
	"strings"

	"github.com/cohortd/cohort/internal/webdav/davxml"
	"github.com/cohortd/cohort/internal/webdav/vobject"
)

// XML namespaces of CardDAV, CalDAV and the CalendarServer extensions.
const (
	cardSpace     = "urn:ietf:params:xml:ns:carddav"
	calendarSpace = "urn:ietf:params:xml:ns:caldav"
	serverSpace   = "http://calendarserver.org/ns/"
)

// collectionType describes one of the two special kinds of collection: CardDAV address books and CalDAV calendars. Such
// a collection is a directory whose stored properties record its type. It contains only objects (vCards or calendar
// objects), and no subcollections.
type collectionType struct {
	element           davxml.Name // element in DAV:resourcetype
	mediaType         string      // media type of its objects
	data              davxml.Name // property that returns an object's content
	locationCondition string      // precondition violated by creating a subcollection

	supported string // XML that lists the supported data formats
	collation string // default collation for text-match filters
	parse     func(data []byte) (entry *vobject.Component, uid string, err error)
	filter    func(k *collectionType, c *davRequest, query *davxml.Element) (matches func(*vobject.Component) bool, err error)
}

var (
	addressBook = &collectionType{
		element:           davxml.Name{Space: cardSpace, Local: "addressbook"},
		mediaType:         "text/vcard",
		data:              davxml.Name{Space: cardSpace, Local: "address-data"},
		locationCondition: "addressbook-collection-location-ok",
		collation:         "i;unicode-casemap",
		parse:             vobject.ParseCard,
		filter:            cardFilter,
		supported: `<C:address-data-type xmlns:C="` + cardSpace + `" content-type="text/vcard" version="3.0"/>` +
			`<C:address-data-type xmlns:C="` + cardSpace + `" content-type="text/vcard" version="4.0"/>`,
	}
	collectionTypes = []*collectionType{addressBook, calendar}
)

// nameType is DAV:resourcetype. Clients cannot set it, so the server uses this name among the dead properties to store
// a collection's type.
var nameType = davxml.Name{Space: davxml.Namespace, Local: "resourcetype"}

// collectionTypeAt returns the type of dir if it is an address book or calendar, and nil otherwise. The last result is
// cached, because a listing needs it for every file.
func (d *davRequest) collectionTypeAt(dir string) (*collectionType, error) {
	if d.lastType.valid && d.lastType.dir == dir {
		return d.lastType.kind, nil
	}

	info, err := d.statIfExists(dir)
	if err != nil || info == nil || !info.IsDir() {
		return nil, err
	}

	p, err := d.props.load(dir, info)
	if err != nil {
		return nil, err
	}

	kind := d.s.impliedType(d.m, dir)
	if own := p.find(nameType); own != nil {
		kind = nil
		for _, t := range collectionTypes {
			if t.element.Local == own.value {
				kind = t
			}
		}
	}

	d.lastType.valid = true
	d.lastType.dir = dir
	d.lastType.kind = kind
	return kind, nil
}

// parentCollectionType returns the type of the address book or calendar that contains name, or nil.
func (d *davRequest) parentCollectionType(name string) (*collectionType, error) {
	if name == root {
		return nil, nil
	}
	return d.collectionTypeAt(dirOf(name))
}

// extractImpliedType removes the address book and calendar elements from the configured resource types, and makes the
// first of them the implied type. uWSGI's examples declare every directory an address book; here that applies only to
// directories directly inside a home.
func (s *Server) extractImpliedType() {
	s.cfg.Types = slices.DeleteFunc(slices.Clone(s.cfg.Types), func(t ResourceType) bool {
		for _, kind := range collectionTypes {
			if kind.element == (davxml.Name{Space: t.Space, Local: t.Name}) {
				if s.defaultType == nil {
					s.defaultType = kind
				}
				return true
			}
		}
		return false
	})
}

// impliedType returns the collection type of a directory for which no client has set one, or nil.
func (s *Server) impliedType(m *mount, dir string) *collectionType {
	if s.defaultType == nil || dir == root {
		return nil
	}
	if !s.isHome(m, strings.TrimRight(m.collectionPath(dirOf(dir)), "/")) {
		return nil
	}
	return s.defaultType
}

// isHome reports whether a URL path, without a trailing slash, is a home collection: the parent of a user's address
// books and calendars.
func (s *Server) isHome(m *mount, at string) bool {
	named := false
	for _, c := range s.cfg.Constants {
		if c.Space == s.defaultType.element.Space && strings.HasSuffix(c.Name, "-home-set") {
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

// readObject returns the content of an address book or calendar object and the file info that goes with it.
func (d *davRequest) readObject(name string) (data []byte, info fs.FileInfo, err error) {
	f, err := d.t.open(name)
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
	data, err = io.ReadAll(io.LimitReader(f, vobject.MaxBytes+1))
	return data, info, err
}

// contentType returns the media type of a file. Inside an address book or calendar it is that of the collection;
// elsewhere it is derived from the file name.
func (d *davRequest) contentType(name string) string {
	if kind, err := d.parentCollectionType(name); err == nil && kind != nil {
		return kind.mediaType + "; charset=utf-8"
	}
	return d.s.deps.ContentType(name)
}
