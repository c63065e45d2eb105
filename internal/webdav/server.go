// Package webdav serves directories over WebDAV, RFC 4918 classes 1, 2 and 3.
//
// A change is whole or is not: an upload is a file of its own until it is complete, COPY and MOVE look at everything
// before they touch anything, and what they replace is moved aside first. Conditions (If, If-Match and their kin)
// and locks are looked at while the writer holds the paths it changes, so two writers cannot both find them true.
// Nothing outside of a share is read or written (os.Root), whatever links lead there.
//
// A Server runs in the goroutines of its requests. Who clients are is for others to ask; all who may change a
// share may change all of it.
package webdav

import (
	"context"
	"log/slog"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cohortd/cohort/internal/webdav/davxml"
	"github.com/cohortd/cohort/internal/webdav/lock"
)

// Server serves the shares of a Config. It is an http.Handler.
type Server struct {
	cfg    Config
	deps   Deps
	mounts []*mount // the longest prefix first
	live   map[davxml.Name]*liveProperty
	all    []*liveProperty // in the order in which they are told
	davs   []string        // the DAV line, for shares that can be changed and for those that cannot
	page   *page

	implied  *bookKind // of a directory in a home that no client made a book; nil: none
	limited  bool      // something has a quota
	arrivals arrivals
	left     chan leftover
	uids     uidMemory
	warned   atomic.Int64 // when something was logged last, in Unix seconds
}

// Deps is what a Server needs of others.
type Deps struct {
	Locks lock.Locks               // nil: a table of its own, which is not kept
	Alike bool                     // other machines ask the same table: keys of locks name shares, not directories
	Kind  func(name string) string // content type that belongs to a file's name; empty: unknown. nil: always unknown
	Log   *slog.Logger             // nil: none
}

// mount is a Mount, ready to serve.
type mount struct {
	Mount
	prefix   string // without a slash at its end; empty is everything
	escaped  string // the same for hrefs
	readOnly bool
	props    string
	links    string
	top      string // for keys of locks, equal on all machines
	quota    int64  // bytes; 0: none

	mu      sync.Mutex
	tree    *tree
	checked time.Time
}

// New makes a Server. It touches no directory before the first request.
func New(cfg Config, deps Deps) (*Server, error) {
	if err := cfg.Check(); err != nil {
		return nil, err
	}
	if deps.Locks == nil {
		deps.Locks = lock.NewLocal("")
	}
	if deps.Kind == nil {
		deps.Kind = func(string) string { return "" }
	}
	if deps.Log == nil {
		deps.Log = slog.New(slog.DiscardHandler)
	}
	s := &Server{cfg: cfg.withDefaults(), deps: deps, arrivals: arrivals{bytes: map[string]int64{}}, left: make(chan leftover, 1000)}
	for _, m := range s.cfg.Mounts {
		m.Dir = clean(m.Dir)
		prefix := m.prefix()
		readOnly := slices.ContainsFunc(s.cfg.ReadOnly, func(l Line) bool { return Mount{Prefix: l.Text}.prefix() == prefix })
		quota := quotaFor(s.cfg.Quotas, func(of string) bool { return of != "" && Mount{Prefix: of}.prefix() == prefix })
		if readOnly {
			quota = 0
		}
		s.limited = s.limited || quota > 0 || len(s.cfg.HomeQuotas) > 0
		s.mounts = append(s.mounts, &mount{
			Mount: m, prefix: prefix, escaped: string(appendEscaped(nil, prefix)), readOnly: readOnly,
			props: s.cfg.Props, links: s.cfg.Symlinks, top: s.cfg.top(m.Dir), quota: quota,
		})
	}
	slices.SortStableFunc(s.mounts, func(a, b *mount) int { return len(b.prefix) - len(a.prefix) })
	s.takeTypes()
	s.prepareLive()
	s.davs = []string{s.davLine("1", "2", "3"), s.davLine("1", "3")}
	s.page = newPage(s.cfg)
	return s, nil
}

// recheck is how long it may take until it is seen that a share's directory is another one.
const recheck = time.Second

// open gives the directory as it is now, or was a moment ago. One that was replaced, as by a mount, is closed by the
// garbage collector, once nobody uses it.
func (m *mount) open() (*tree, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	now := time.Now()
	if m.tree != nil && now.Sub(m.checked) < recheck {
		return m.tree, nil
	}
	m.checked = now
	if m.tree != nil {
		if info, err := os.Stat(m.Dir); err == nil && os.SameFile(info, m.tree.info) {
			if !m.tree.probed && !m.readOnly {
				again := *m.tree // others use it
				again.probe()
				m.tree = &again
			}
			return m.tree, nil
		}
	}
	m.tree = nil
	t, err := openTree(m.Dir, m.links)
	if err != nil {
		return nil, err
	}
	if !m.readOnly {
		t.probe()
	}
	m.tree = t
	return t, nil
}

// mountOf finds the share of a path, and what of the path is below its prefix.
func (s *Server) mountOf(path string) (m *mount, rest string) {
	for _, m := range s.mounts {
		if rest, ok := strings.CutPrefix(path, m.prefix); ok && (rest == "" || rest[0] == '/') {
			return m, rest
		}
	}
	return nil, ""
}

// Serves says whether a share has the path.
func (s *Server) Serves(path string) bool {
	m, _ := s.mountOf(path)
	return m != nil
}

// Sweep removes what uploads and deletions of an earlier process have left in the shares. It takes as long as
// looking at every directory, and ends early with ctx.
func (s *Server) Sweep(ctx context.Context) {
	const old = 24 * time.Hour // other nodes may be writing
	for _, m := range s.mounts {
		t, err := m.open()
		if err == nil && !m.readOnly {
			err = t.sweep(ctx, root, time.Now().Add(-old))
		}
		if err != nil && ctx.Err() == nil {
			s.deps.Log.Warn("share not swept", "dir", m.Dir, "err", err)
		}
	}
}

// ServeHTTP answers for the path of the URL and a client that nobody has asked who it is.
func (s *Server) ServeHTTP(w http.ResponseWriter, r *http.Request) { s.Serve(w, r, r.URL.Path, "") }

// Serve answers a request for a decoded path, which is also what hrefs in the answer begin with. The user is whom
// locks belong to.
func (s *Server) Serve(w http.ResponseWriter, r *http.Request, path, user string) {
	c := &call{s: s, w: w, r: r, user: user}
	if c.wellKnown(path) {
		return
	}
	if err := c.find(path); err != nil {
		c.failed(err)
		return
	}
	if c.m == nil {
		c.nowhere(path)
		return
	}
	if err := c.run(); err != nil {
		c.failed(err)
	}
}

// call is one request.
type call struct {
	s     *Server
	w     http.ResponseWriter
	r     *http.Request
	m     *mount
	t     *tree
	dead  dead
	name  string // of the resource, below the share
	slash bool   // the path ended in one
	user  string
	lists ifHeader

	trash   []string    // directories that no client sees any more, to be emptied
	indexed bool        // the book that is written to has a complete index of UIDs
	synced  bool        // the table of locks here has what was granted before
	lost    atomic.Bool // others may write what this request holds

	lastBook struct { // what bookAt said last
		asked bool
		dir   string
		kind  *bookKind
	}
}

// find finds the share and the resource. Without a share there is no error.
func (c *call) find(path string) error {
	raw, _, _ := strings.Cut(c.r.RequestURI, "?")
	if encodedTrap(raw) {
		return failText(http.StatusBadRequest, "a path may not have an encoded slash, a zero byte or a # in it")
	}
	var rest string
	if c.m, rest = c.s.mountOf(path); c.m == nil {
		return nil
	}
	var err error
	if c.name, c.slash, err = cleanName(rest); err != nil {
		return err
	}
	if c.t, err = c.m.open(); err != nil {
		return &failure{status: http.StatusServiceUnavailable, err: err}
	}
	c.dead = dead{c.t, c.m.props, c.s.cfg.Sync}
	if c.lists, err = parseIf(c.r.Header.Values("If")); err != nil {
		return &failure{status: http.StatusBadRequest, err: err, text: err.Error()}
	}
	return nil
}

// nowhere answers for a path of no share. Windows asks for the OPTIONS of everything above one.
func (c *call) nowhere(path string) {
	above := slices.ContainsFunc(c.s.mounts, func(m *mount) bool {
		return strings.HasPrefix(m.prefix+"/", strings.TrimRight(path, "/")+"/")
	})
	if c.r.Method == http.MethodOptions && (above || path == "*") {
		c.options(c.s.davs[0], allowed(nil, false))
		return
	}
	c.failed(fail(http.StatusNotFound))
}

// methods are what a share answers to.
var methods = map[string]struct {
	run     func(*call) error
	changes bool
	whole   bool // it is about all that is below, too
}{
	"OPTIONS":    {(*call).serveOptions, false, false},
	"GET":        {(*call).serveGet, false, false},
	"HEAD":       {(*call).serveGet, false, false},
	"PROPFIND":   {(*call).servePropfind, false, false},
	"REPORT":     {(*call).serveReport, false, false},
	"PUT":        {(*call).servePut, true, false},
	"DELETE":     {(*call).serveDelete, true, true},
	"MKCOL":      {(*call).serveMkcol, true, false},
	"MKCALENDAR": {(*call).serveMkcalendar, true, false},
	"COPY":       {(*call).serveCopy, true, true},
	"MOVE":       {(*call).serveMove, true, true},
	"PROPPATCH":  {(*call).serveProppatch, true, false},
	"LOCK":       {(*call).serveLock, true, true},
	"UNLOCK":     {(*call).serveUnlock, true, false},
}

func (c *call) run() error {
	method, ok := methods[c.r.Method]
	switch {
	case !ok:
		c.w.Header().Set("Allow", allowed(c.resource(), c.m.readOnly))
		return fail(http.StatusMethodNotAllowed)
	case method.changes && c.m.readOnly:
		return failText(http.StatusForbidden, "nobody changes this share")
	case c.hidden(c.name):
		if method.changes {
			return failText(http.StatusForbidden, "this share has no such names")
		}
		return fail(http.StatusNotFound)
	case method.whole && c.hasHomes(c.name):
		return failText(http.StatusForbidden, "the homes of users are in it")
	}
	if c.r.Method == "PROPFIND" {
		_ = c.s.deps.Locks.Sync(c.r.Context()) // it tells what is known now
	}
	return method.run(c)
}

// resource is what the request is about, or nil.
func (c *call) resource() os.FileInfo {
	info, err := c.t.stat(c.name)
	if err != nil {
		return nil
	}
	return info
}

// depth is the Depth header; empty: there is none.
func (c *call) depth() string { return strings.ToLower(c.r.Header.Get("Depth")) }

// allowed is the Allow line for a resource; nil: there is none.
func allowed(info os.FileInfo, readOnly bool) string {
	switch {
	case readOnly:
		return "OPTIONS, GET, HEAD, PROPFIND, REPORT"
	case info == nil:
		return "OPTIONS, PUT, MKCOL, MKCALENDAR, LOCK"
	case info.IsDir():
		return "OPTIONS, GET, HEAD, PROPFIND, REPORT, PROPPATCH, COPY, MOVE, DELETE, LOCK, UNLOCK"
	}
	return "OPTIONS, GET, HEAD, PROPFIND, PROPPATCH, COPY, MOVE, DELETE, PUT, LOCK, UNLOCK"
}

// davLine is the DAV line of OPTIONS, with what the configuration adds.
func (s *Server) davLine(classes ...string) string {
	for _, option := range append([]string{"extended-mkcol", "addressbook", "calendar-access"}, s.cfg.Options...) {
		if !slices.Contains(classes, option) {
			classes = append(classes, option)
		}
	}
	return strings.Join(classes, ", ")
}

func (c *call) serveOptions() error {
	dav := c.s.davs[0]
	if c.m.readOnly {
		dav = c.s.davs[1]
	}
	c.options(dav, allowed(c.resource(), c.m.readOnly))
	return nil
}

func (c *call) options(dav, allow string) {
	head := c.w.Header()
	head.Set("DAV", dav)
	head.Set("Allow", allow)
	head.Set("MS-Author-Via", "DAV")
	head.Set("Content-Length", "0")
	c.w.WriteHeader(http.StatusOK)
}

// key is what locks call a name.
func (c *call) key(name string) string {
	top := c.t.dir
	if c.s.deps.Alike {
		top = c.m.top
	}
	if name == root {
		return top
	}
	if c.t.fold {
		name = strings.ToLower(name)
	}
	return top + "/" + name
}
