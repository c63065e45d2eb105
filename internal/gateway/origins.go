package gateway

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/cohortd/cohort/internal/gateway/cgi"
	"github.com/cohortd/cohort/internal/gateway/pathutil"
	"github.com/cohortd/cohort/internal/gateway/proxy"
	"github.com/cohortd/cohort/internal/gateway/spool"
	"github.com/cohortd/cohort/internal/gateway/static"
	"github.com/cohortd/cohort/internal/gateway/subscription"
	"github.com/cohortd/cohort/router"
)

// Handlers produces responses from static files, CGI scripts, upstreams and Go handlers. It provides the routing
// actions for these, and the default handler for requests that pass the routing rules. Requests are served on the
// caller's goroutine and may be concurrent.
type Origins struct {
	cfg    Config
	log    *slog.Logger
	types  router.Types
	mounts []mount

	fallback func(*router.Request) // the mount of default-app, or nil

	static *static.Server
	cgi    *cgi.Handler
	proxy  *proxy.Proxy
	spool  *spool.Spool // shared by cgi and proxy
	to     *proxy.Group // upstreams of http-to, or nil
	last   *proxy.Group // upstreams of http-fallback, or nil
	others map[uint8]func(*router.Request)

	subscribed subscription.Pool

	mu       sync.Mutex
	warnedAt int64 // current rate limit window of warn, in Unix seconds
	warnings int   // warnings in that window
}

// NewHandlers validates cfg and returns its Handlers. The only files that it opens are the MIME type tables.
func NewOrigins(cfg Config, log *slog.Logger) (*Origins, error) {
	o := &Origins{cfg: cfg.withDefaults(), log: log, types: router.Core().Types}
	for _, path := range cfg.MimeFiles {
		types, err := router.ReadTypes(path)
		if err != nil {
			return nil, err
		}
		o.types = router.Menu{Types: o.types}.With(router.Menu{Types: types}).Types
	}
	var err error
	if o.static, err = static.New(cfg.Static, o.types, o.warn); err != nil {
		return nil, err
	}
	o.spool = spool.New(o.cfg.LimitPost)
	o.proxy = proxy.New(proxy.Config{
		ConnectTimeout: o.cfg.ConnectTimeout, Timeout: o.cfg.Timeout, Harakiri: o.cfg.Harakiri, ForwardedVars: forwardedVars,
	}, o.spool, o.warn)
	o.cgi = cgi.New(o.cfg.CGI, o.spool, o.log)
	if o.to, err = o.proxy.NewGroup("http-to", o.cfg.To, o.ours); err != nil {
		return nil, err
	}
	if o.last, err = o.proxy.NewGroup("http-fallback", o.cfg.Fallback, o.ours); err != nil {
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

// isOwnAddr reports whether addr is one of this node's listeners. In uWSGI, http-to commonly points at the instance's
// own workers; here that would be a proxy loop.
func (o *Origins) ours(addr string) bool {
	return slices.ContainsFunc(o.cfg.Listen, func(l Listen) bool { return l.isAt(addr) })
}

// Close closes idle upstream connections. Requests in flight continue.
func (o *Origins) Close() { o.proxy.Close() }

// Stats returns the retry counters of the proxy.
func (o *Origins) Stats() proxy.RetryStats { return o.proxy.Stats() }

// Upstreams returns the status of the configured upstreams, sorted by address.
func (o *Origins) Upstreams() []proxy.UpstreamStatus { return o.proxy.Upstreams() }

// ObserveLatency registers a latency callback for each configured upstream. See [proxy.Proxy.ObserveLatency].
func (o *Origins) Timed(observer func(addr string) func(time.Duration)) {
	o.proxy.ObserveLatency(observer)
}

// RunReadinessChecks probes the workers of managed applications until ctx is canceled. See
// [proxy.Proxy.RunReadinessChecks].
func (o *Origins) Attend(ctx context.Context, ready func()) error {
	return o.proxy.RunReadinessChecks(ctx, ready)
}

// Ready reports whether the worker that listens at addr is receiving requests.
func (o *Origins) Ready(addr string) bool { return o.proxy.Ready(addr) }

// ReplaceWorker drains the worker at addr for at most Config.StopGrace, calls restart, and waits until the new process
// is ready. See [proxy.Proxy.ReplaceWorker].
func (o *Origins) Exchange(ctx context.Context, addr string, restart func()) error {
	return o.proxy.ReplaceWorker(ctx, addr, o.cfg.StopGrace, restart)
}

// Registry returns the routing actions for files, scripts and upstreams, together with the default handler.
func (o *Origins) Menu() router.Menu {
	actions := o.static.Actions()
	maps.Copy(actions, o.proxy.Actions())
	maps.Copy(actions, o.cgi.Actions())
	return router.Menu{
		Actions:   actions,
		Types:     o.types,
		Handler:   o.handle,
		Modifier1: o.cfg.Modifier1,
		Modifier2: o.cfg.Modifier2,
	}
}

// Values of modifier1, which selects the request handler as in uWSGI.
const (
	modifierDefault = 0
	modifierCGI     = 9
)

// ModifierWebDAV is the modifier1 value of WebDAV requests.
const ModifierWebDAV = 35

// Handle registers the handler for a modifier1 value. It must be called before any request is served.
func (o *Origins) Handle(modifier1 uint8, answer func(*router.Request)) {
	if o.others == nil {
		o.others = map[uint8]func(*router.Request){}
	}
	o.others[modifier1] = answer
}

// handle is the default handler for requests that pass the routing rules. It serves a static file if one matches, and
// otherwise dispatches on modifier1.
func (o *Origins) handle(r *router.Request) {
	if r.Begun() {
		return // a rule has already started the response
	}
	if o.static.TryServe(r) {
		return
	}
	if m, ok := o.cfg.Remap[r.Modifier1]; ok {
		r.Modifier1 = m
	}
	if len(o.cfg.Allowed) > 0 && !slices.Contains(o.cfg.Allowed, r.Modifier1) {
		r.Fail(&router.Error{Status: http.StatusNotImplemented, Err: fmt.Errorf("modifier1 %d is not listed in allowed-modifiers", r.Modifier1)})
		return
	}
	switch r.Modifier1 {
	case modifierDefault:
		o.application(r)
	case modifierCGI:
		o.cgi.Serve(r)
	default:
		o.other(r)
	}
}

// serveApplication handles modifier1 0. It tries the mounts, default-app and the upstreams, in that order.
func (o *Origins) application(r *router.Request) {
	path, _ := r.Var("PATH_INFO")
	script, _ := r.Var("SCRIPT_NAME")
	if o.cfg.IgnoreScript {
		script = ""
	}
	// As in uWSGI, a SCRIPT_NAME set by a rule or a reverse proxy selects the mount.
	for i := range o.mounts {
		if m := &o.mounts[i]; script != "" && m.prefix == script {
			if rest, ok := pathutil.CutPrefix(path, script); ok {
				r.AddVar("PATH_INFO", rest)
			}
			m.answer(r)
			return
		}
	}
	for i := range o.mounts {
		m := &o.mounts[i]
		if rest, ok := pathutil.CutPrefix(path, m.prefix); ok {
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
		o.proxy.Serve(r, stops)
	case o.cfg.Subscriptions.Addr != "":
		nobody(r)
	default:
		router.NotFound(r)
	}
}

// serveOtherModifier dispatches to a handler registered with Handle, or responds with 501.
func (o *Origins) other(r *router.Request) {
	if answer := o.others[r.Modifier1]; answer != nil {
		answer(r)
		return
	}
	what := fmt.Errorf("no handler for modifier1 %d", r.Modifier1)
	if r.Modifier1 == ModifierWebDAV {
		what = fmt.Errorf("modifier1 %d selects WebDAV, but no webdav-mount is configured", ModifierWebDAV)
	}
	r.Fail(&router.Error{Status: http.StatusNotImplemented, Err: what})
}

// ContentType returns the content type for a file name, or "" if it is unknown.
func (o *Origins) Kind(name string) string { return o.types.Of(name) }

// warn logs a warning that clients can trigger, limited to ten per second.
func (o *Origins) warn(message string, facts ...any) {
	const mostWarnings = 10
	o.mu.Lock()
	now := time.Now().Unix()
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
