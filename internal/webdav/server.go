// Package webdav serves directories over WebDAV (RFC 4918, classes 1, 2 and 3), CardDAV (RFC 6352) and CalDAV (RFC
// 4791). A served directory is called a share.
//
// Changes are atomic. An upload goes to a temporary file until it is complete. COPY and MOVE validate everything before
// they change anything, and move the resource that they replace aside first. Preconditions (If, If-Match and so on) and
// locks are checked while the request holds a write lease on the paths that it changes, so two conflicting writers
// cannot both pass them. All file access goes through an os.Root, so symlinks cannot lead out of a share unless
// Config.Symlinks allows it.
//
// A Server does its work in the goroutines of its requests. Authentication is left to the caller. Apart from private
// homes, a client that may write to a share may write to all of it.
//
// Package lock implements locks and write leases, package davxml the XML, and package vobject vCard and iCalendar.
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

// Server is an http.Handler that serves the shares of a Config. It is safe for concurrent use.
type Server struct {
	cfg    Config
	deps   Deps
	mounts []*mount // sorted by prefix length, longest first
	live   map[davxml.Name]*liveProperty
	all    []*liveProperty // live properties in response order
	davs   []string        // DAV header for writable and for read-only shares
	page   *page

	implied  *bookKind // type of untyped directories in a home, or nil
	limited  bool      // at least one quota is configured
	arrivals arrivals
	left     chan leftover
	uids     uidMemory
	warned   atomic.Int64 // time of the last warning, in Unix seconds
}

// Deps holds the dependencies of a Server.
type Deps struct {
	Locks lock.Locks               // nil: private in-memory locks
	Alike bool                     // other nodes share Locks, so lock keys use share prefixes instead of directories
	Kind  func(name string) string // returns the media type for a file name, or ""; may be nil
	Log   *slog.Logger             // nil discards logs
}

// mount is the runtime state of one share.
type mount struct {
	Mount
	prefix   string // no trailing slash; empty matches every path
	escaped  string // prefix, percent-encoded
	readOnly bool
	props    string
	links    string
	top      string // lock key of the share's root, the same on every node
	quota    int64  // in bytes; 0 means unlimited

	mu      sync.Mutex
	tree    *tree
	checked time.Time
}

// New returns a Server, or an error if cfg is invalid. Directories are not opened until the first request.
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

// recheckInterval is how often a mount checks whether its directory has been replaced.
const recheck = time.Second

// open returns the share's directory, reopening it if it was replaced, for example by mounting a file system over it.
// The garbage collector closes the old one when no request uses it anymore.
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
				again := *m.tree // copy: other requests are using it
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

// mountOf returns the share that serves a URL path and the rest of the path after its prefix, or nil.
func (s *Server) mountOf(path string) (m *mount, rest string) {
	for _, m := range s.mounts {
		if rest, ok := strings.CutPrefix(path, m.prefix); ok && (rest == "" || rest[0] == '/') {
			return m, rest
		}
	}
	return nil, ""
}

// Serves reports whether a URL path belongs to a share.
func (s *Server) Serves(path string) bool {
	m, _ := s.mountOf(path)
	return m != nil
}

// Sweep removes temporary files that interrupted uploads and deletions left in the shares. It walks every directory,
// and returns early if ctx is canceled.
func (s *Server) Sweep(ctx context.Context) {
	const old = 24 * time.Hour // newer files may belong to other nodes
	for _, m := range s.mounts {
		t, err := m.open()
		if err == nil && !m.readOnly {
			err = t.sweep(ctx, root, time.Now().Add(-old))
		}
		if err != nil && ctx.Err() == nil {
			s.deps.Log.Warn("failed to clean up temporary files in WebDAV share", "dir", m.Dir, "err", err)
		}
	}
}

// ServeHTTP serves a request for r.URL.Path as the anonymous user.
func (s *Server) ServeHTTP(w http.ResponseWriter, r *http.Request) { s.Serve(w, r, r.URL.Path, "") }

// Serve serves a request for the decoded URL path, which is also the base of the hrefs in the response. user is the
// authenticated user name, or empty; it determines lock ownership and the home collection.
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

// davRequest holds the state of one request.
type call struct {
	s     *Server
	w     http.ResponseWriter
	r     *http.Request
	m     *mount
	t     *tree
	dead  dead
	name  string // resource name, relative to the share
	slash bool   // the URL path has a trailing slash
	user  string
	lists ifHeader

	trash   []string    // discarded directories that remain to be purged
	indexed bool        // the UID index of the target collection is complete
	synced  bool        // the local lock table is up to date for this request
	lost    atomic.Bool // the request's write lease was lost

	lastBook struct { // cached result of collectionTypeAt
		asked bool
		dir   string
		kind  *bookKind
	}
}

// resolve determines the share and resource of a path and parses the If header. If no share matches, it leaves c.m nil
// and returns no error.
func (c *call) find(path string) error {
	raw, _, _ := strings.Cut(c.r.RequestURI, "?")
	if encodedTrap(raw) {
		return failText(http.StatusBadRequest, "path must not contain an encoded slash, a NUL byte or #")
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

// serveOutsideShares handles a path that belongs to no share. It accepts OPTIONS for the ancestors of a share, because
// Windows sends those requests.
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

// methods maps the supported HTTP methods to their handlers.
var methods = map[string]struct {
	run     func(*call) error
	changes bool
	whole   bool // the method also affects descendants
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
		return failText(http.StatusForbidden, "this share is read-only")
	case c.hidden(c.name):
		if method.changes {
			return failText(http.StatusForbidden, "this name is not allowed in the share")
		}
		return fail(http.StatusNotFound)
	case method.whole && c.hasHomes(c.name):
		return failText(http.StatusForbidden, "this collection contains the home collections of users")
	}
	if c.r.Method == "PROPFIND" {
		_ = c.s.deps.Locks.Sync(c.r.Context()) // best effort: on failure, report possibly stale locks
	}
	return method.run(c)
}

// resource returns the file info of the requested resource, or nil.
func (c *call) resource() os.FileInfo {
	info, err := c.t.stat(c.name)
	if err != nil {
		return nil
	}
	return info
}

// depth returns the Depth header in lower case, or "" if it is absent.
func (c *call) depth() string { return strings.ToLower(c.r.Header.Get("Depth")) }

// allowHeader returns the Allow header for a resource. info is nil if the resource does not exist.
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

// davHeader returns the DAV header for OPTIONS: the given compliance classes, the supported extensions and the
// configured tokens.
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

// lockKey returns the path under which the lock manager knows a resource.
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
