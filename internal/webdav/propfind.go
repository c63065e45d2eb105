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

// mostNames is how many properties one request may name.
const mostNames = 1000

// wanted is what a PROPFIND asks for.
type wanted struct {
	all       bool // allprop; names are what is included
	namesOnly bool // propname
	names     []davxml.Name
	object    object // of a report
}

// servePropfind answers with properties (RFC 4918, 9.1). The answer goes out while the directory is read, so that
// it takes the same memory for any number of files.
func (c *call) servePropfind() error {
	what, err := c.wanted()
	if err != nil {
		return err
	}
	if err := c.makeHome(); err != nil {
		return err
	}
	info, err := c.t.stat(c.name)
	if err != nil {
		return err
	}
	if err := c.ifLists(info); err != nil {
		return err
	}
	depth := c.depth()
	switch depth {
	case "0", "1":
	case "", "infinity":
		if info.IsDir() && c.s.cfg.Infinity == 0 {
			return failCondition(http.StatusForbidden, "propfind-finite-depth")
		}
	default:
		return failText(http.StatusBadRequest, "Depth is 0, 1 or infinity")
	}
	t := newTeller(c, what)
	err = t.tell(c.name, info)
	if err == nil && info.IsDir() && depth != "0" {
		err = t.tellMembers(c.name, depth != "1")
	}
	return t.end(err)
}

func (c *call) wanted() (wanted, error) {
	root, err := davxml.Parse(c.r.Body)
	switch {
	case err != nil:
		return wanted{}, badXML(err)
	case root == nil:
		return wanted{all: true}, nil
	case !root.Is("propfind"):
		return wanted{}, failText(http.StatusBadRequest, "the body of PROPFIND is a propfind")
	}
	var w wanted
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
	if kinds != 1 || len(w.names) > mostNames {
		return wanted{}, failText(http.StatusBadRequest, "a propfind has one of prop, allprop and propname, and a thousand names at most")
	}
	return w, nil
}

// badXML is the answer to a body that cannot be read.
func badXML(err error) error {
	var long *http.MaxBytesError
	if errors.Is(err, davxml.ErrTooLarge) || errors.As(err, &long) {
		return err
	}
	return &failure{status: http.StatusBadRequest, text: err.Error(), err: err}
}

// teller writes the answer to a PROPFIND, resource by resource.
type teller struct {
	*call
	what    wanted
	dead    bool // dead properties are wanted, too
	buf     []byte
	begun   bool
	told    int // resources
	entry   entry
	missing []davxml.Name

	room *room // that quota told last
}

func newTeller(c *call, what wanted) *teller {
	what.names = once(what.names)
	t := &teller{call: c, what: what, buf: make([]byte, 0, 4<<10)}
	t.buf = append(t.buf, davxml.Header+`<D:multistatus xmlns:D="DAV:">`...)
	t.dead = what.all || what.namesOnly
	for _, name := range what.names {
		// these are live, and what a client has said of them counts
		t.dead = t.dead || c.s.live[name] == nil || name == nameDisplay || slices.Contains(setOnce, name)
	}
	return t
}

// once leaves out names that were there before.
func once(names []davxml.Name) []davxml.Name {
	seen := map[davxml.Name]bool{}
	return slices.DeleteFunc(names, func(name davxml.Name) bool {
		again := seen[name]
		seen[name] = true
		return again
	})
}

var nameDisplay = davxml.Name{Space: davxml.Namespace, Local: "displayname"}

const flushAt = 32 << 10

// flush sends what was gathered.
func (t *teller) flush() error {
	if !t.begun {
		t.begun = true
		t.w.Header().Set("Content-Type", kindXML)
		t.w.WriteHeader(http.StatusMultiStatus)
	}
	_, err := t.w.Write(t.buf)
	t.buf = t.buf[:0]
	return err
}

func (t *teller) end(err error) error {
	if err != nil {
		if t.begun {
			return errors.Join(errBegun, err)
		}
		return err
	}
	t.buf = append(t.buf, "</D:multistatus>"...)
	if !t.begun {
		t.send(http.StatusMultiStatus, kindXML, t.buf)
		return nil
	}
	return errors.Join(t.flush(), t.r.Context().Err())
}

// errEnough ends an answer with Depth infinity that has become too long.
var errEnough = errors.New("enough entries")

func (t *teller) tellMembers(dir string, deep bool) error {
	err := t.t.entries(dir, func(base string, info fs.FileInfo) error {
		if t.denied(base) || t.foreign(join(dir, base)) {
			return nil
		}
		if err := t.r.Context().Err(); err != nil {
			return err
		}
		if deep && t.told >= t.s.cfg.Infinity {
			return errEnough
		}
		name := join(dir, base)
		if err := t.tell(name, info); err != nil {
			return err
		}
		if deep && info.IsDir() && !t.isLink(name) {
			return t.tellMembers(name, true)
		}
		return nil
	})
	if dir == t.name && errors.Is(err, errEnough) {
		t.buf = append(t.buf, "<D:response><D:href>"...)
		t.buf = t.m.appendHref(t.buf, t.name, true)
		t.buf = append(t.buf, "</D:href><D:status>HTTP/1.1 507 Insufficient Storage</D:status><D:error><D:number-of-matches-within-limits/></D:error></D:response>"...)
		return nil
	}
	if dir != t.name && (errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ENOTDIR)) {
		return nil // it went meanwhile, or is a file now
	}
	return err
}

// isLink says so of a link to a directory, which is not gone into: it could lead back.
func (t *teller) isLink(name string) bool {
	info, err := t.t.lstat(name)
	return err != nil || info.Mode()&fs.ModeSymlink != 0
}

// tell adds the response of one resource.
func (t *teller) tell(name string, info fs.FileInfo) error {
	t.told++
	t.entry = entry{t, name, info}
	e := &t.entry
	var dead properties
	if t.dead {
		var err error
		if dead, err = t.call.dead.load(name, info); err != nil {
			t.s.deps.Log.Debug("webdav properties not read", "name", name, "err", err)
		}
		dead = slices.DeleteFunc(dead, func(p property) bool { return t.s.skips(p.name) })
	}
	b := append(t.buf, "<D:response><D:href>"...)
	b = t.m.appendHref(b, name, info.IsDir())
	b = append(b, "</D:href><D:propstat><D:prop>"...)
	t.missing = t.missing[:0]
	switch {
	case t.what.namesOnly:
		b = t.nameAll(b, e, dead)
	case t.what.all:
		b = t.addAll(b, e, dead)
	default:
		b = t.addNamed(b, e, t.what.names, dead)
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
	if len(t.buf) >= flushAt {
		return t.flush()
	}
	return nil
}

// skips says whether a dead property is one that nobody sees.
func (s *Server) skips(name davxml.Name) bool {
	if name == nameType || len(s.cfg.SkipProps) == 0 {
		return name == nameType
	}
	full := name.Local
	if name.Space != "" {
		full = name.Space + "|" + name.Local
	}
	return slices.Contains(s.cfg.SkipProps, full)
}

func (t *teller) nameAll(b []byte, e *entry, dead properties) []byte {
	for _, live := range t.s.all {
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

func (t *teller) addAll(b []byte, e *entry, dead properties) []byte {
	for _, live := range t.s.all {
		if !live.quiet && dead.find(live.name) == nil {
			b, _ = live.append(b, e)
		}
	}
	for _, p := range dead {
		b = appendDead(b, p)
	}
	var rest []davxml.Name
	for _, name := range t.what.names {
		if live := t.s.live[name]; dead.find(name) == nil && (live == nil || live.quiet) {
			rest = append(rest, name)
		}
	}
	return t.addNamed(b, e, rest, dead)
}

func (t *teller) addNamed(b []byte, e *entry, names []davxml.Name, dead properties) []byte {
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

// append adds the property with its tags, if the resource has it.
func (p *liveProperty) append(b []byte, e *entry) ([]byte, bool) {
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

// statusLine is how a multistatus spells a status.
func statusLine(status int) string {
	return fmt.Sprintf("HTTP/1.1 %d %s", status, http.StatusText(status))
}
