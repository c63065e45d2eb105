package gateway

import (
	"fmt"
	"log/slog"
	"net/http"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/cohortd/cohort/internal/gateway/subscription"
	"github.com/cohortd/cohort/router"
)

// Origins are what answers are made of: files, scripts and other servers. Its Menu is what rules can name, and
// the handler for what rules let pass. It runs in the goroutines of its requests.
type Origins struct {
	cfg    Config
	log    *slog.Logger
	types  router.Types
	kinds  map[string][]string // Content-Type lines by their value
	files  *files
	memory *memory
	mounts []mount

	fallback func(*router.Request) // default-app; nil: none

	cgi    *scripts
	peers  *peers
	to     *target // http-to; nil: nothing
	last   *target // http-fallback; nil: nothing
	others map[uint8]func(*router.Request)

	subscribed subscription.Pool

	mu       sync.Mutex
	docroots map[string]*folder
	warnedAt int64 // in Unix seconds
	warnings int   // in that second
}

// NewOrigins prepares all that cfg names. It opens nothing but mime files.
func NewOrigins(cfg Config, log *slog.Logger) (*Origins, error) {
	o := &Origins{cfg: cfg.withDefaults(), log: log, types: router.Core().Types, docroots: map[string]*folder{}}
	for _, path := range cfg.MimeFiles {
		types, err := router.ReadTypes(path)
		if err != nil {
			return nil, err
		}
		o.types = router.Menu{Types: o.types}.With(router.Menu{Types: types}).Types
	}
	o.kinds = map[string][]string{}
	for _, kind := range o.types {
		o.kinds[kind] = []string{kind}
	}
	var err error
	if o.files, err = cfg.Static.compile(); err != nil {
		return nil, err
	}
	limit := cfg.Static.Cache
	if limit == 0 {
		limit = defaultCache
	}
	o.memory = newMemory(limit)
	room := newSpool(o.cfg.LimitPost)
	o.peers = newPeers(o.cfg, room, o.warn)
	o.cgi = newScripts(o.cfg, room, o.log)
	if o.to, err = o.peers.httpTo("http-to", o.cfg.To, o.ours); err != nil {
		return nil, err
	}
	if o.last, err = o.peers.httpTo("http-fallback", o.cfg.Fallback, o.ours); err != nil {
		return nil, err
	}
	o.subscribed = o.cfg.Subscriptions.pool()
	if o.mounts, err = o.compileMounts(append(slices.Clone(o.cfg.Mounts), o.cfg.ownMounts()...)); err != nil {
		return nil, err
	}
	if o.fallback, err = o.defaultApp(); err != nil {
		return nil, err
	}
	return o, nil
}

// ours says whether an address is this node's. uWSGI's router is told of its own workers by http-to; here it would be a
// circle.
func (o *Origins) ours(addr string) bool {
	return slices.ContainsFunc(o.cfg.Listen, func(l Listen) bool { return l.isAt(addr) })
}

// defaultApp is the mount that default-app names: by its prefix, or by its number in the order of the ini, from 0.
func (o *Origins) defaultApp() (func(*router.Request), error) {
	name := o.cfg.DefaultApp
	if name == "" || o.cfg.NoDefaultApp {
		return nil, nil
	}
	if n, err := strconv.Atoi(name); err == nil && n >= 0 && n < len(o.cfg.Mounts) {
		name = o.cfg.Mounts[n].Prefix
	}
	for _, m := range o.mounts {
		if m.prefix == strings.TrimSuffix(name, "/") {
			return m.answer, nil
		}
	}
	return nil, fmt.Errorf("%s: default-app: there is no mount %s", o.cfg.DefaultWhere, name)
}

// Close gives back connections that wait for the next request. Requests that run go on.
func (o *Origins) Close() { o.peers.close() }

// BackendStats counts since the start.
type BackendStats struct {
	Retried uint64 // times that another server was asked, since one did not answer

	Unreached, Late, Broken uint64 // of these: there was no connection; no answer in time; none that made sense, or only an end
}

// Stats are the counters now.
func (o *Origins) Stats() BackendStats {
	n := &o.peers.retried
	s := BackendStats{Unreached: n.unreached.Load(), Late: n.late.Load(), Broken: n.broken.Load()}
	s.Retried = s.Unreached + s.Late + s.Broken
	return s
}

// Menu is what rules can name of files, scripts and other servers.
func (o *Origins) Menu() router.Menu {
	return router.Menu{
		Actions: map[string]router.Builder{
			"static":        o.staticAction(notThere),
			"static-next":   o.staticAction(goOn),
			"file":          o.fileAction(false, notThere),
			"file-next":     o.fileAction(false, goOn),
			"sendfile":      o.fileAction(true, notThere),
			"sendfile-next": o.fileAction(true, goOn),
			"fastfile":      o.fileAction(true, notThere),
			"fastfile-next": o.fileAction(true, goOn),
			"xmldir":        o.xmlDir,
			"expires":       o.expiresAction,

			"http":             o.peers.httpAction(oldHTTP),
			"proxyhttp":        o.peers.httpAction(oldHTTP),
			"httpdumb":         o.peers.httpAction(dumbHTTP),
			"proxyhttpdumb":    o.peers.httpAction(dumbHTTP),
			"proxy":            o.peers.httpAction(newHTTP),
			"httpconnect":      refuseConnect,
			"proxyhttpconnect": refuseConnect,
			"uwsgi":            o.peers.uwsgiAction,
			"proxyuwsgi":       o.peers.uwsgiAction,
			"fcgi":             o.peers.plainAction(protocolFCGI),
			"proxyfcgi":        o.peers.plainAction(protocolFCGI),
			"scgi":             o.peers.plainAction(protocolSCGI),
			"proxyscgi":        o.peers.plainAction(protocolSCGI),

			"cgi":       o.cgi.action,
			"cgihelper": o.cgi.helperAction,
		},
		Types:     o.types,
		Handler:   o.handle,
		Modifier1: o.cfg.Modifier1,
		Modifier2: o.cfg.Modifier2,
	}
}

// The handlers that uWSGI's modifiers choose.
const (
	modifierDefault = 0
	modifierCGI     = 9
)

// ModifierWebDAV is the modifier1 of shares.
const ModifierWebDAV = 35

// Handle has the requests of a modifier1 answered by another part. Nobody may be served yet.
func (o *Origins) Handle(modifier1 uint8, answer func(*router.Request)) {
	if o.others == nil {
		o.others = map[uint8]func(*router.Request){}
	}
	o.others[modifier1] = answer
}

// handle answers what the rules let pass: a file, or what modifier1 says.
func (o *Origins) handle(r *router.Request) {
	if r.Begun() {
		return // a rule has begun to answer
	}
	if o.static(r) {
		return
	}
	if m, ok := o.cfg.Remap[r.Modifier1]; ok {
		r.Modifier1 = m
	}
	if len(o.cfg.Allowed) > 0 && !slices.Contains(o.cfg.Allowed, r.Modifier1) {
		r.Fail(&router.Error{Status: http.StatusNotImplemented, Err: fmt.Errorf("modifier1 %d is not among allowed-modifiers", r.Modifier1)})
		return
	}
	switch r.Modifier1 {
	case modifierDefault:
		o.application(r)
	case modifierCGI:
		o.cgi.serve(r)
	default:
		o.other(r)
	}
}

// application is the handler of modifier 0: a mount, the servers of http-to, or nobody.
func (o *Origins) application(r *router.Request) {
	path, _ := r.Var("PATH_INFO")
	script, _ := r.Var("SCRIPT_NAME")
	if o.cfg.IgnoreScript {
		script = ""
	}
	// As in uWSGI who has set SCRIPT_NAME, a rule or the server in front, has chosen the application.
	for i := range o.mounts {
		if m := &o.mounts[i]; script != "" && m.prefix == script {
			if rest, ok := under(path, script); ok {
				r.AddVar("PATH_INFO", rest)
			}
			m.answer(r)
			return
		}
	}
	for i := range o.mounts {
		m := &o.mounts[i]
		if rest, ok := under(path, m.prefix); ok {
			m.serve(r, script, rest)
			return
		}
	}
	if o.fallback != nil {
		o.fallback(r)
		return
	}
	switch stops := o.stops(r); {
	case len(stops) > 0:
		o.peers.serve(r, stops)
	case o.cfg.Subscriptions.Addr != "":
		nobody(r)
	default:
		router.NotFound(r)
	}
}

// other is the handler of any other modifier.
func (o *Origins) other(r *router.Request) {
	if answer := o.others[r.Modifier1]; answer != nil {
		answer(r)
		return
	}
	what := fmt.Errorf("nothing handles modifier1 %d", r.Modifier1)
	if r.Modifier1 == ModifierWebDAV {
		what = fmt.Errorf("modifier1 %d is WebDAV, and there is no webdav-mount", ModifierWebDAV)
	}
	r.Fail(&router.Error{Status: http.StatusNotImplemented, Err: what})
}

// Kind is the content type that belongs to a file's name; empty: unknown.
func (o *Origins) Kind(name string) string { return o.types.Of(name) }

// kindOf is the content type that belongs to a file's name, or to the name of what it is a link to.
func (o *Origins) kindOf(file *stored) string {
	if kind := o.types.Of(file.at.name); kind != "" {
		return kind
	}
	return o.types.Of(file.real)
}

// warn logs what clients bring about, a few times a second at most.
func (o *Origins) warn(message string, facts ...any) {
	const mostWarnings = 10
	o.mu.Lock()
	now := o.memory.now().Unix()
	if now != o.warnedAt {
		o.warnedAt, o.warnings = now, 0
	}
	o.warnings++
	told := o.warnings <= mostWarnings
	o.mu.Unlock()
	if told {
		o.log.Warn(message, facts...)
	}
}

// kindLine is a Content-Type line, made once for those that are known.
func (o *Origins) kindLine(kind string) []string {
	if line, ok := o.kinds[kind]; ok {
		return line
	}
	return []string{kind}
}

// mostDocroots bounds how many directories are remembered that requests name.
const mostDocroots = 256

// folderOf is the folder of a DOCUMENT_ROOT.
func (o *Origins) folderOf(dir string) *folder {
	dir = clean(dir)
	o.mu.Lock()
	defer o.mu.Unlock()
	if d := o.docroots[dir]; d != nil {
		return d
	}
	if len(o.docroots) >= mostDocroots {
		clear(o.docroots)
	}
	d := &folder{path: dir}
	o.docroots[dir] = d
	return d
}

// isDirectory says so of a path that exists.
func isDirectory(path string) bool {
	info, err := os.Stat(path)
	return err == nil && info.IsDir()
}

// Mount gives the paths under a prefix to an application: SCRIPT_NAME becomes the prefix, PATH_INFO the rest.
type Mount struct {
	Prefix string
	Target string // http:ADDR, uwsgi:ADDR, fcgi:ADDR, scgi:ADDR, cgi:DIR, static:DIR or go:NAME
	Where  string
	Own    *Own // the server is a program that this node keeps running; nil: it is not
}

type mount struct {
	prefix string
	answer func(*router.Request)
}

func (m *mount) serve(r *router.Request, script, rest string) {
	r.AddVar("SCRIPT_NAME", script+m.prefix)
	r.AddVar("PATH_INFO", rest)
	m.answer(r)
}

// compileMounts puts the longest prefix first: it is the one that counts.
func (o *Origins) compileMounts(all []Mount) ([]mount, error) {
	var mounts []mount
	for _, m := range all {
		answer, err := o.mountTarget(m)
		if err != nil {
			return nil, fmt.Errorf("%s: mount: %w", m.Where, err)
		}
		at := 0
		prefix := strings.TrimSuffix(m.Prefix, "/")
		for at < len(mounts) && len(mounts[at].prefix) >= len(prefix) {
			at++
		}
		mounts = append(mounts[:at], append([]mount{{prefix, answer}}, mounts[at:]...)...)
	}
	return mounts, nil
}

func (o *Origins) mountTarget(m Mount) (func(*router.Request), error) {
	if !strings.HasPrefix(m.Prefix, "/") {
		return nil, fmt.Errorf("%q does not begin with a slash: write /PREFIX=KIND:ADDRESS", m.Prefix)
	}
	kind, what, _ := strings.Cut(m.Target, ":")
	switch kind {
	case "static":
		dir := &folder{path: clean(what)}
		return func(r *router.Request) {
			rest, _ := r.Var("PATH_INFO")
			if method := r.HTTP.Method; method != http.MethodGet && method != http.MethodHead || !o.tryFile(r, place{dir, rest}) {
				router.NotFound(r)
			}
		}, nil
	case "cgi":
		dir := &scriptDir{path: clean(what)}
		return func(r *router.Request) { o.cgi.inside(r, dir) }, nil
	case kindGo:
		return o.inside(what)
	}
	if _, ok := protocols[kind]; !ok {
		return nil, fmt.Errorf("%q is none of http:, uwsgi:, fcgi:, scgi:, cgi: and static: with what follows; an application that needs an interpreter runs as a daemon", m.Target)
	}
	t, err := o.peers.target(m.Target)
	if err != nil {
		return nil, err
	}
	if m.Own != nil {
		c := o.peers.newCrew(t, *m.Own)
		o.peers.crews = append(o.peers.crews, c)
		return c.serve, nil
	}
	return t.serve, nil
}
