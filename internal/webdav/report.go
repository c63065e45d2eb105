package webdav

import (
	"errors"
	"io/fs"
	"net/http"

	"github.com/cohortd/cohort/internal/webdav/davxml"
	"github.com/cohortd/cohort/internal/webdav/vobject"
)

// serveReport handles REPORT on an address book or calendar: query, multiget, sync-collection and free-busy-query.
func (c *call) serveReport() error {
	info, err := c.t.stat(c.name)
	if err != nil {
		return err
	}
	if err := c.ifLists(info); err != nil {
		return err
	}
	body, err := davxml.ParseLarge(c.r.Body, 4) // vdirsyncer lists every object in one multiget
	if err != nil {
		return badXML(err)
	}
	if body == nil {
		return failText(http.StatusBadRequest, "REPORT requires a body")
	}
	kind, err := c.bookAt(c.name)
	if err != nil {
		return err
	}
	if kind != nil {
		for _, r := range kind.reports() {
			if r.name == body.Name {
				return r.serve(c, kind, body)
			}
		}
	}
	return failCondition(http.StatusForbidden, "supported-report")
}

// reportHandler associates the root element of a REPORT body with its handler.
type report struct {
	name  davxml.Name
	serve func(*call, *bookKind, *davxml.Element) error
}

func (k *bookKind) reports() []report {
	all := []report{
		{davxml.Name{Space: k.element.Space, Local: k.element.Local + "-query"}, (*call).serveQuery},
		{davxml.Name{Space: k.element.Space, Local: k.element.Local + "-multiget"}, (*call).serveMultiget},
		{davxml.Name{Space: davxml.Namespace, Local: "sync-collection"}, (*call).serveSync},
	}
	if k == calendar {
		all = append(all, report{davxml.Name{Space: calendarSpace, Local: "free-busy-query"}, (*call).serveFreeBusy})
	}
	return all
}

// newReportWriter returns a multistatusWriter for the properties that a REPORT body requests.
func (c *call) reporter(kind *bookKind, body *davxml.Element) (*teller, error) {
	var what wanted
	what.object.kind = kind
	for _, e := range body.Children() {
		switch {
		case e.Is("allprop"):
			what.all = true
		case e.Is("propname"):
			what.namesOnly = true
		case e.Is("prop"):
			for _, p := range e.Children() {
				what.names = append(what.names, p.Name)
				if p.Name == kind.data && !what.object.asked {
					what.object.asked = true
					what.object.part = selected(p)
					if err := c.expanded(&what.object, body, p); err != nil {
						return nil, err
					}
				}
			}
		}
	}
	if len(what.names) > mostNames {
		return nil, failText(http.StatusBadRequest, "too many properties (limit 1000)")
	}
	return newTeller(c, what), nil
}

// objectData describes how a report returns address-data or calendar-data, and holds the content of the current object.
type object struct {
	kind  *bookKind
	asked bool
	part  map[string]bool    // vCard properties to return, and whether with values; nil means all
	times *vobject.Expansion // expands recurring events; nil returns the object unchanged
	text  []byte
}

// selectedCardProps returns the vCard properties that an address-data element requests, or nil for all.
func selected(data *davxml.Element) map[string]bool {
	var part map[string]bool
	for _, e := range data.Children() {
		if e.Name != (davxml.Name{Space: cardSpace, Local: "prop"}) {
			continue
		}
		if part == nil {
			part = map[string]bool{}
		}
		part[upper(e.Attr("name"))] = e.Attr("novalue") != "yes"
	}
	return part
}

// appendObject appends the address-data or calendar-data property, which exists only in REPORT responses.
func appendObject(b []byte, e *entry, kind *bookKind) ([]byte, bool) {
	o := &e.what.object
	if o.kind != kind || o.text == nil {
		return b, false
	}
	if o.times != nil {
		return davxml.AppendText(b, string(o.times.Of(o.text))), true
	}
	if o.part != nil {
		return davxml.AppendText(b, string(vobject.Select(o.text, o.part))), true
	}
	return davxml.AppendText(b, string(o.text)), true
}

// writeObject adds the response for an object, or a 404 response if it does not exist.
func (t *teller) tellEntry(name string, info fs.FileInfo) error {
	if info != nil && t.what.object.asked {
		text, now, err := t.readEntry(name)
		if err != nil && !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, fs.ErrPermission) {
			return err
		}
		if len(text) > vobject.MostBytes {
			text = nil // written by another program and too large to be valid
		}
		t.what.object.text, info = text, now
	}
	if info == nil {
		return t.tellGone(t.m.href(name, false))
	}
	return t.tell(name, info)
}

func (t *teller) tellGone(href string) error {
	t.buf = davxml.AppendText(append(t.buf, "<D:response><D:href>"...), href)
	t.buf = append(t.buf, "</D:href><D:status>HTTP/1.1 404 Not Found</D:status></D:response>"...)
	if len(t.buf) >= flushAt {
		return t.flush()
	}
	return t.r.Context().Err()
}

// writeTruncated adds the 507 response that marks a result as truncated.
func (t *teller) tellMore() {
	t.buf = t.m.appendHref(append(t.buf, "<D:response><D:href>"...), t.name, true)
	t.buf = append(t.buf, "</D:href><D:status>HTTP/1.1 507 Insufficient Storage</D:status><D:error><D:number-of-matches-within-limits/></D:error></D:response>"...)
}

// serveMultiget handles addressbook-multiget and calendar-multiget, which return the objects listed in the body.
func (c *call) serveMultiget(kind *bookKind, body *davxml.Element) error {
	t, err := c.reporter(kind, body)
	if err != nil {
		return err
	}
	for _, e := range body.Children() {
		if !e.Is("href") || err != nil {
			continue
		}
		m, name, _, wrong := c.located(e.Text())
		if wrong != nil || m != c.m || dirOf(name) != c.name || name == root || c.hidden(name) {
			err = t.tellGone(e.Text())
			continue
		}
		var info fs.FileInfo
		if info, err = c.entry(name); err == nil {
			err = t.tellEntry(name, info)
		}
	}
	return t.end(err)
}

// serveQuery handles addressbook-query and calendar-query, which return the objects that match a filter.
func (c *call) serveQuery(kind *bookKind, body *davxml.Element) error {
	matches, err := kind.filter(kind, c, body)
	if err != nil {
		return err
	}
	most, err := limitOf(body, kind.element.Space)
	if err != nil {
		return err
	}
	all, err := c.contents(c.name)
	if err != nil {
		return err
	}
	t, err := c.reporter(kind, body)
	if err != nil {
		return err
	}
	told := 0
	for _, e := range all {
		if err := c.r.Context().Err(); err != nil {
			return t.end(err)
		}
		text, info, err := c.readEntry(join(c.name, e.base))
		if errors.Is(err, fs.ErrNotExist) || errors.Is(err, fs.ErrPermission) {
			continue
		}
		if err != nil {
			return t.end(err)
		}
		entry, _, err := kind.read(text)
		if err != nil || !matches(entry) {
			continue // invalid objects never match
		}
		if told++; told > most {
			t.tellMore()
			break
		}
		if t.what.object.asked {
			t.what.object.text = text
		}
		if err := t.tell(join(c.name, e.base), info); err != nil {
			return t.end(err)
		}
	}
	return t.end(c.r.Context().Err())
}
