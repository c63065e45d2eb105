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

// Origins are what answers are made of: files, scripts and other servers. Its Menu is what rules can name, and
// the handler for what rules let pass. It runs in the goroutines of its requests.
type Origins struct {
	cfg    Config
	log    *slog.Logger
	types  router.Types
	mounts []mount

	fallback func(*router.Request) // default-app; nil: none

	static *static.Server
	cgi    *cgi.Handler
	proxy  *proxy.Proxy
	spool  *spool.Spool // shared by cgi and proxy
	to     *proxy.Group // http-to; nil: nothing
	last   *proxy.Group // http-fallback; nil: nothing
	others map[uint8]func(*router.Request)

	subscribed subscription.Pool

	mu       sync.Mutex
	warnedAt int64 // in Unix seconds
	warnings int   // in that second
}

// NewOrigins prepares all that cfg names. It opens nothing but mime files.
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

// ours says whether an address is this node's. uWSGI's router is told of its own workers by http-to; here it would be a
// circle.
func (o *Origins) ours(addr string) bool {
	return slices.ContainsFunc(o.cfg.Listen, func(l Listen) bool { return l.isAt(addr) })
}

// Close gives back connections that wait for the next request. Requests that run go on.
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

// Menu is what rules can name of files, scripts and other servers.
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
	if o.static.TryServe(r) {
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
		o.cgi.Serve(r)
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

// warn logs what clients bring about, a few times a second at most.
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
