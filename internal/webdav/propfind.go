package webdav

import (
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"slices"
	"syscall"

	"github.com/cohortd/cohort/internal/webdav/davxml"
)

// maxPropNames limits the number of properties in one request.
const maxPropNames = 1000

// propRequest describes the properties that a PROPFIND or REPORT requests.
type propRequest struct {
	all       bool // allprop; names then holds the include list
	namesOnly bool // propname
	names     []davxml.Name
	object    objectData // only for REPORT
}

// servePropfind handles PROPFIND (RFC 4918, section 9.1). The response is streamed while the directory is read, so
// memory use does not depend on the number of files.
func (c *davRequest) servePropfind() error {
	req, err := c.parsePropfind()
	if err != nil {
		return err
	}
	info, err := c.t.stat(c.name)
	if err != nil {
		return err
	}
	if err := c.checkIfHeader(info); err != nil {
		return err
	}
	depth := c.depth()
	switch depth {
	case "0", "1":
	case "", "infinity":
		if info.IsDir() && c.s.cfg.Infinity == 0 {
			return errPrecondition(http.StatusForbidden, "propfind-finite-depth")
		}
	default:
		return errStatusText(http.StatusBadRequest, "Depth header must be 0, 1 or infinity")
	}
	t := newMultistatusWriter(c, req)
	err = t.writeResponse(c.name, info)
	if err == nil && info.IsDir() && depth != "0" {
		err = t.writeMembers(c.name, depth != "1")
	}
	return t.finish(err)
}

func (c *davRequest) parsePropfind() (propRequest, error) {
	root, err := davxml.Parse(c.r.Body)
	switch {
	case err != nil:
		return propRequest{}, badXML(err)
	case root == nil:
		return propRequest{all: true}, nil
	case !root.Is("propfind"):
		return propRequest{}, errStatusText(http.StatusBadRequest, "PROPFIND body must be a propfind element")
	}
	var w propRequest
	kinds := 0
	for _, e := range root.Children() {
		switch {
		case e.Is("allprop"):
			w.all = true
		case e.Is("propname"):
			w.namesOnly = true
		case e.Is("prop"):
		case e.Is("include"):
			kinds--
		default:
			continue
		}
		kinds++
		if e.Is("prop") || e.Is("include") {
			for _, p := range e.Children() {
				w.names = append(w.names, p.Name)
			}
		}
	}
	if kinds != 1 || len(w.names) > maxPropNames {
		return propRequest{}, errStatusText(http.StatusBadRequest,
			"propfind must contain exactly one of prop, allprop or propname, and at most 1000 property names")
	}
	return w, nil
}

// badXML converts an XML parse error to a 400 error. Size errors pass through and become 413.
func badXML(err error) error {
	var tooLarge *http.MaxBytesError
	if errors.Is(err, davxml.ErrTooLarge) || errors.As(err, &tooLarge) {
		return err
	}
	return &statusError{status: http.StatusBadRequest, text: err.Error(), err: err}
}

// multistatusWriter streams the 207 Multi-Status response of a PROPFIND or REPORT, one resource at a time.
type multistatusWriter struct {
	*davRequest
	req           propRequest
	needDeadProps bool // dead properties must be loaded
	buf           []byte
	started       bool
	written       int // resources written so far
	entry         propResource
	missing       []davxml.Name

	space *spaceUsage // cached result of measureSpace
}

func newMultistatusWriter(c *davRequest, req propRequest) *multistatusWriter {
	req.names = uniqueNames(req.names)
	t := &multistatusWriter{davRequest: c, req: req, buf: make([]byte, 0, 4<<10)}
	t.buf = append(t.buf, davxml.Header+`<D:multistatus xmlns:D="DAV:">`...)
	t.needDeadProps = req.all || req.namesOnly
	for _, name := range req.names {
		// displayname and createOnlyProps are live, but a stored value overrides them
		t.needDeadProps = t.needDeadProps || c.s.live[name] == nil || name == nameDisplay || slices.Contains(createOnlyProps, name)
	}
	return t
}

// uniqueNames removes duplicate names, preserving order.
func uniqueNames(names []davxml.Name) []davxml.Name {
	seen := map[davxml.Name]bool{}
	return slices.DeleteFunc(names, func(name davxml.Name) bool {
		again := seen[name]
		seen[name] = true
		return again
	})
}

var nameDisplay = davxml.Name{Space: davxml.Namespace, Local: "displayname"}

const flushThreshold = 32 << 10

// flush sends the buffered part of the response, preceded by the headers on the first call.
func (t *multistatusWriter) flush() error {
	if !t.started {
		t.started = true
		t.w.Header().Set("Content-Type", contentTypeXML)
		t.w.WriteHeader(http.StatusMultiStatus)
	}
	_, err := t.w.Write(t.buf)
	t.buf = t.buf[:0]
	return err
}

func (t *multistatusWriter) finish(err error) error {
	if err != nil {
		if t.started {
			return errors.Join(errResponseStarted, err)
		}
		return err
	}
	t.buf = append(t.buf, "</D:multistatus>"...)
	if !t.started {
		t.send(http.StatusMultiStatus, contentTypeXML, t.buf)
		return nil
	}
	return errors.Join(t.flush(), t.r.Context().Err())
}

// errEntryLimit stops a Depth: infinity traversal that has reached Config.Infinity.
var errEntryLimit = errors.New("entry limit reached")

func (t *multistatusWriter) writeMembers(dir string, deep bool) error {
	err := t.t.forEachEntry(dir, func(base string, info fs.FileInfo) error {
		if t.denied(base) || t.inOtherHome(join(dir, base)) {
			return nil
		}
		if err := t.r.Context().Err(); err != nil {
			return err
		}
		if deep && t.written >= t.s.cfg.Infinity {
			return errEntryLimit
		}
		name := join(dir, base)
		if err := t.writeResponse(name, info); err != nil {
			return err
		}
		if deep && info.IsDir() && !t.isLink(name) {
			return t.writeMembers(name, true)
		}
		return nil
	})
	if dir == t.name && errors.Is(err, errEntryLimit) {
		t.buf = append(t.buf, "<D:response><D:href>"...)
		t.buf = t.m.appendHref(t.buf, t.name, true)
		t.buf = append(t.buf, "</D:href><D:status>HTTP/1.1 507 Insufficient "+
			"Storage</D:status><D:error><D:number-of-matches-within-limits/></D:error></D:response>"...)
		return nil
	}
	if dir != t.name && (errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ENOTDIR)) {
		return nil // deleted or replaced by a file concurrently
	}
	return err
}

// isLink reports whether name is a symlink. Traversal does not descend into symlinks, because they can form cycles.
func (t *multistatusWriter) isLink(name string) bool {
	info, err := t.t.lstat(name)
	return err != nil || info.Mode()&fs.ModeSymlink != 0
}

// writeResponse adds the DAV:response element for one resource.
func (t *multistatusWriter) writeResponse(name string, info fs.FileInfo) error {
	t.written++
	t.entry = propResource{t, name, info}
	e := &t.entry
	var dead properties
	if t.needDeadProps {
		var err error
		if dead, err = t.davRequest.props.load(name, info); err != nil {
			t.s.deps.Log.Debug("failed to read WebDAV properties", "name", name, "err", err)
		}
		dead = slices.DeleteFunc(dead, func(p property) bool { return t.s.hidesProperty(p.name) })
	}
	b := append(t.buf, "<D:response><D:href>"...)
	b = t.m.appendHref(b, name, info.IsDir())
	b = append(b, "</D:href><D:propstat><D:prop>"...)
	t.missing = t.missing[:0]
	switch {
	case t.req.namesOnly:
		b = t.appendPropNames(b, e, dead)
	case t.req.all:
		b = t.appendAllProps(b, e, dead)
	default:
		b = t.appendNamedProps(b, e, t.req.names, dead)
	}
	b = append(b, "</D:prop><D:status>HTTP/1.1 200 OK</D:status></D:propstat>"...)
	if len(t.missing) > 0 {
		b = append(b, "<D:propstat><D:prop>"...)
		for _, name := range t.missing {
			b = append(davxml.AppendOpen(b, name), "/>"...)
		}
		b = append(b, "</D:prop><D:status>HTTP/1.1 404 Not Found</D:status></D:propstat>"...)
	}
	t.buf = append(b, "</D:response>"...)
	if len(t.buf) >= flushThreshold {
		return t.flush()
	}
	return nil
}

// hidesProperty reports whether a dead property is hidden from clients.
func (s *Server) hidesProperty(name davxml.Name) bool {
	if name == nameType || len(s.cfg.SkipProps) == 0 {
		return name == nameType
	}
	full := name.Local
	if name.Space != "" {
		full = name.Space + "|" + name.Local
	}
	return slices.Contains(s.cfg.SkipProps, full)
}

func (t *multistatusWriter) appendPropNames(b []byte, e *propResource, dead properties) []byte {
	for _, live := range t.s.liveOrder {
		mark := len(b)
		if content, has := live.add(b, e); has && dead.find(live.name) == nil {
			b = append(davxml.AppendOpen(content[:mark], live.name), "/>"...)
		}
	}
	for _, p := range dead {
		b = append(davxml.AppendOpen(b, p.name), "/>"...)
	}
	return b
}

func (t *multistatusWriter) appendAllProps(b []byte, e *propResource, dead properties) []byte {
	for _, live := range t.s.liveOrder {
		if !live.byNameOnly && dead.find(live.name) == nil {
			b, _ = live.append(b, e)
		}
	}
	for _, p := range dead {
		b = appendDead(b, p)
	}
	var rest []davxml.Name
	for _, name := range t.req.names {
		if live := t.s.live[name]; dead.find(name) == nil && (live == nil || live.byNameOnly) {
			rest = append(rest, name)
		}
	}
	return t.appendNamedProps(b, e, rest, dead)
}

func (t *multistatusWriter) appendNamedProps(b []byte, e *propResource, names []davxml.Name, dead properties) []byte {
	for _, name := range names {
		if p := dead.find(name); p != nil {
			b = appendDead(b, *p)
			continue
		}
		has := false
		if live := t.s.live[name]; live != nil {
			b, has = live.append(b, e)
		}
		if !has {
			t.missing = append(t.missing, name)
		}
	}
	return b
}

// append appends the property with its start and end tags, and reports whether the resource has it.
func (p *liveProperty) append(b []byte, e *propResource) ([]byte, bool) {
	mark := len(b)
	b = append(b, p.opening...)
	b, has := p.add(b, e)
	if !has {
		return b[:mark], false
	}
	return append(b, p.closing...), true
}

func appendDead(b []byte, p property) []byte {
	b = davxml.AppendOpen(b, p.name)
	if p.lang != "" {
		b = davxml.AppendAttr(b, "xml:lang", p.lang)
	}
	if p.value == "" {
		return append(b, "/>"...)
	}
	b = append(append(b, '>'), p.value...)
	return davxml.AppendClose(b, p.name)
}

// statusLine formats a status for a DAV:status element.
func statusLine(status int) string {
	return fmt.Sprintf("HTTP/1.1 %d %s", status, http.StatusText(status))
}
