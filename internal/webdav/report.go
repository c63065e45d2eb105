package webdav

import (
	"errors"
	"io/fs"
	"net/http"

	"github.com/cohortd/cohort/internal/webdav/davxml"
	"github.com/cohortd/cohort/internal/webdav/vobject"
)

// serveReport handles REPORT on an address book or calendar: query, multiget, sync-collection and free-busy-query.
func (c *davRequest) serveReport() error {
	info, err := c.t.stat(c.name)
	if err != nil {
		return err
	}
	if err := c.checkIfHeader(info); err != nil {
		return err
	}
	body, err := davxml.ParseLarge(c.r.Body, 4) // vdirsyncer lists every object in one multiget
	if err != nil {
		return badXML(err)
	}
	if body == nil {
		return errStatusText(http.StatusBadRequest, "REPORT requires a body")
	}
	kind, err := c.collectionTypeAt(c.name)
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
	return errPrecondition(http.StatusForbidden, "supported-report")
}

// reportHandler associates the root element of a REPORT body with its handler.
type reportHandler struct {
	name  davxml.Name
	serve func(*davRequest, *collectionType, *davxml.Element) error
}

func (k *collectionType) reports() []reportHandler {
	all := []reportHandler{
		{davxml.Name{Space: k.element.Space, Local: k.element.Local + "-query"}, (*davRequest).serveQuery},
		{davxml.Name{Space: k.element.Space, Local: k.element.Local + "-multiget"}, (*davRequest).serveMultiget},
		{davxml.Name{Space: davxml.Namespace, Local: "sync-collection"}, (*davRequest).serveSync},
	}
	if k == calendar {
		all = append(all, reportHandler{davxml.Name{Space: calendarSpace, Local: "free-busy-query"}, (*davRequest).serveFreeBusy})
	}
	return all
}

// newReportWriter returns a multistatusWriter for the properties that a REPORT body requests.
func (c *davRequest) newReportWriter(kind *collectionType, body *davxml.Element) (*multistatusWriter, error) {
	var req propRequest
	req.object.kind = kind
	for _, e := range body.Children() {
		switch {
		case e.Is("allprop"):
			req.all = true
		case e.Is("propname"):
			req.namesOnly = true
		case e.Is("prop"):
			for _, p := range e.Children() {
				req.names = append(req.names, p.Name)
				if p.Name == kind.data && !req.object.requested {
					req.object.requested = true
					req.object.props = selectedCardProps(p)
					if err := c.parseExpand(&req.object, body, p); err != nil {
						return nil, err
					}
				}
			}
		}
	}
	if len(req.names) > maxPropNames {
		return nil, errStatusText(http.StatusBadRequest, "too many properties (limit 1000)")
	}
	return newMultistatusWriter(c, req), nil
}

// objectData describes how a report returns address-data or calendar-data, and holds the content of the current object.
type objectData struct {
	kind      *collectionType
	requested bool
	props     map[string]bool   // vCard properties to return, and whether with values; nil means all
	expander  *vobject.Expander // expands recurring events; nil returns the object unchanged
	text      []byte
}

// selectedCardProps returns the vCard properties that an address-data element requests, or nil for all.
func selectedCardProps(data *davxml.Element) map[string]bool {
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
func appendObject(b []byte, e *propResource, kind *collectionType) ([]byte, bool) {
	o := &e.req.object
	if o.kind != kind || o.text == nil {
		return b, false
	}
	if o.expander != nil {
		return davxml.AppendText(b, string(o.expander.Expand(o.text))), true
	}
	if o.props != nil {
		return davxml.AppendText(b, string(vobject.SelectProps(o.text, o.props))), true
	}
	return davxml.AppendText(b, string(o.text)), true
}

// writeObject adds the response for an object, or a 404 response if it does not exist.
func (t *multistatusWriter) writeObject(name string, info fs.FileInfo) error {
	if info != nil && t.req.object.requested {
		text, now, err := t.readObject(name)
		if err != nil && !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, fs.ErrPermission) {
			return err
		}
		if len(text) > vobject.MaxBytes {
			text = nil // written by another program and too large to be valid
		}
		t.req.object.text = text
		info = now
	}
	if info == nil {
		return t.writeNotFound(t.m.href(name, false))
	}
	return t.writeResponse(name, info)
}

func (t *multistatusWriter) writeNotFound(href string) error {
	t.buf = davxml.AppendText(append(t.buf, "<D:response><D:href>"...), href)
	t.buf = append(t.buf, "</D:href><D:status>HTTP/1.1 404 Not Found</D:status></D:response>"...)
	if len(t.buf) >= flushThreshold {
		return t.flush()
	}
	return t.r.Context().Err()
}

// writeTruncated adds the 507 response that marks a result as truncated.
func (t *multistatusWriter) writeTruncated() {
	t.buf = t.m.appendHref(append(t.buf, "<D:response><D:href>"...), t.name, true)
	t.buf = append(t.buf, "</D:href><D:status>HTTP/1.1 507 Insufficient "+
		"Storage</D:status><D:error><D:number-of-matches-within-limits/></D:error></D:response>"...)
}

// serveMultiget handles addressbook-multiget and calendar-multiget, which return the objects listed in the body.
func (c *davRequest) serveMultiget(kind *collectionType, body *davxml.Element) error {
	t, err := c.newReportWriter(kind, body)
	if err != nil {
		return err
	}
	for _, e := range body.Children() {
		if !e.Is("href") || err != nil {
			continue
		}
		m, name, _, urlErr := c.resolveURL(e.Text())
		if urlErr != nil || m != c.m || dirOf(name) != c.name || name == root || c.hidden(name) {
			err = t.writeNotFound(e.Text())
			continue
		}
		var info fs.FileInfo
		if info, err = c.statObject(name); err == nil {
			err = t.writeObject(name, info)
		}
	}
	return t.finish(err)
}

// serveQuery handles addressbook-query and calendar-query, which return the objects that match a filter.
func (c *davRequest) serveQuery(kind *collectionType, body *davxml.Element) error {
	matches, err := kind.filter(kind, c, body)
	if err != nil {
		return err
	}
	limit, err := parseLimit(body, kind.element.Space)
	if err != nil {
		return err
	}
	all, err := c.listObjects(c.name)
	if err != nil {
		return err
	}
	t, err := c.newReportWriter(kind, body)
	if err != nil {
		return err
	}
	seen := 0
	for _, e := range all {
		if err := c.r.Context().Err(); err != nil {
			return t.finish(err)
		}
		text, info, err := c.readObject(join(c.name, e.base))
		if errors.Is(err, fs.ErrNotExist) || errors.Is(err, fs.ErrPermission) {
			continue
		}
		if err != nil {
			return t.finish(err)
		}
		entry, _, err := kind.parse(text)
		if err != nil || !matches(entry) {
			continue // invalid objects never match
		}
		if seen++; seen > limit {
			t.writeTruncated()
			break
		}
		if t.req.object.requested {
			t.req.object.text = text
		}
		if err := t.writeResponse(join(c.name, e.base), info); err != nil {
			return t.finish(err)
		}
	}
	return t.finish(c.r.Context().Err())
}
