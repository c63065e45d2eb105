// Package router implements uWSGI's internal routing: an HTTP rule engine whose rules inspect a request and then modify
// it, respond to it, or pass it to a handler.
//
// A rule consists of a test and an action, and belongs to one of four chains:
//
//	route           runs before the handler
//	error-route     runs whenever a response status is set, including 200
//	response-route  runs once, before the response headers are sent
//	final-route     runs after the response
//
// [New] compiles the rules into a [Router], which is an [http.Handler]. A Router serves any number of requests
// concurrently and starts no goroutines. Where uWSGI would close the connection without a response, a Router responds
// with an error status.
//
// # Extending the router
//
// A [Registry] maps the names used in rules to their implementations. Start with [Builtins] and add entries with
// [Registry.With]. An extension has two stages. Its builder ([ActionBuilder], [ConditionBuilder] or [VarBuilder]) runs
// once per rule at compile time and parses the rule's arguments with the help of a [RuleScope]. The [Action],
// [Condition] or [VarFunc] that the builder returns then runs for each [Request], concurrently. To transform a response
// body, an action adds a [Filter].
package router

import (
	"context"
	"io"
	"log/slog"
	"net/http"
	"sync"
	"sync/atomic"
	"time"
)

// Router is an http.Handler that runs compiled routing rules for each request. It is safe for concurrent use.
type Router struct {
	tables
	head
	line                 logLine // log-format; if nil, requests are logged at debug level only
	only                 LogOnly
	lines                io.Writer // destination of access log lines; if nil, they go to log
	metrics              *Metrics
	pages                []ErrorPage
	harakiri             time.Duration
	serverName           bool // take SERVER_NAME from the Host header
	keepSlashes          bool // leave %2f encoded in PATH_INFO
	onePath              bool // see RuleScope.RequireCanonicalPaths
	exportCert           bool // provide the client certificate as HTTPS_CC
	vars                 [][2]string
	ownCookies           bool     // see RuleScope.ReserveInternalCookies
	unseen               []string // headers removed from every request
	handler              func(*Request)
	modifier1, modifier2 uint8
	host                 string
	log                  *slog.Logger
	notices              []string
	watcher              Watcher                 // may be nil
	troubled             func(*Request, Trouble) // may be nil
	backtrace            int                     // max stack frames recorded for a panic

	requests    sync.Pool // pool of *Request
	served      atomic.Uint64
	failures    atomic.Uint64
	overdue     atomic.Uint64
	cutShort    atomic.Uint64
	untold      atomic.Uint64 // failures not logged because of rate limiting
	lastFailure atomic.Int64  // Unix time of the last logged failure, in seconds
}

// Notices returns the warnings produced while compiling, such as arguments that have no effect. Each starts with its
// file:line.
func (t *Router) Notices() []string { return t.notices }

// Stats holds a Router's counters since it was created.
type Stats struct {
	Requests uint64 // requests that received a complete response
	Failures uint64 // errors in rules, filters and handlers
	Overdue  uint64 // subset of Failures in which the request timed out
	CutShort uint64 // subset of Timeouts in which the response had already started
}

// Stats returns a snapshot of the router's counters.
func (t *Router) Stats() Stats {
	return Stats{Requests: t.served.Load(), Failures: t.failures.Load(), Overdue: t.overdue.Load(), CutShort: t.cutShort.Load()}
}

// ServeHTTP runs the route chain, the handler and the final-route chain for one request. If the response fails after
// its headers were sent, ServeHTTP panics with [http.ErrAbortHandler], which makes net/http abort the connection.
func (t *Router) ServeHTTP(w http.ResponseWriter, req *http.Request) {
	r := t.requests.Get().(*Request)
	r.begin(t, w, req)
	whole := t.serve(r)
	if whole && r.Counted() {
		t.served.Add(1)
	}
	t.logRequest(r)
	if !whole {
		panic(http.ErrAbortHandler) // a truncated response must not appear complete to the client
	}
	t.tellTrouble(r, false)
	r.reset()
	t.requests.Put(r)
}

// serve handles r and reports whether the response is complete. The final rules run regardless of the outcome.
func (t *Router) serve(r *Request) (whole bool) {
	if t.watcher != nil {
		t.watcher.Begin(r)
		defer t.watcher.End(r)
	}
	whole = t.attempt(r, t.respond)
	return t.attempt(r, t.conclude) && whole
}

// runProtected calls stage with panic recovery. It returns false if the connection must be aborted.
func (t *Router) attempt(r *Request, part func(*Request)) (whole bool) {
	whole = true
	defer t.rescue(r, &whole)
	part(r)
	return whole
}

func (t *Router) respond(r *Request) {
	switch {
	case t.astray(r.HTTP):
		r.Head(http.StatusBadRequest, "")
		r.WriteString(Phrase(http.StatusBadRequest)) // a write error means that the client disconnected
	case t.request.run(r) != Break:
		t.handler(r)
	case r.By == ByHandler:
		r.By = ByRules
	}
	r.finish()
}

// runFinalRules runs the final-route chain with a context that is not canceled, so that the rules also account for
// requests that timed out or whose client disconnected.
func (t *Router) conclude(r *Request) {
	r.silent = true // final rules cannot write to the response
	r.Deadline(0)
	if len(t.final.rules) == 0 {
		return
	}
	request, due := r.HTTP, r.due
	r.HTTP, r.due = request.WithContext(context.WithoutCancel(request.Context())), deadline{}
	t.final.run(r)
	if r.due.term != nil {
		r.due.term.cancel()
	}
	r.HTTP, r.due = request, due
}

// recoverPanic turns a panic into a 500 response. If the headers were already sent, it marks the response as
// incomplete.
func (t *Router) rescue(r *Request, whole *bool) {
	p := recover()
	if p == nil {
		return
	}
	if p == http.ErrAbortHandler {
		r.discard()
		t.tellTrouble(r, r.trouble.Err != nil)
		*whole = false
		return
	}
	r.trouble = Trouble{Err: panicked(p), Panic: true, Stack: backtrace(t.backtrace), Where: r.where}
	t.log.Error("panic while serving request", "panic", p, "rule", r.where, "stack", stackText(r.trouble.Stack))
	r.discard()
	if r.sent {
		t.tellTrouble(r, true)
		*whole = false
		return
	}
	r.silent, r.erring, r.responded = false, true, true // skip the error and response rules
	r.Fail(panicked(p))
}

// recordFailure counts and logs a request error. Errors other than timeouts are logged at most once per second, so that
// a cluster without a leader does not fill the disk.
func (t *Router) failed(r *Request, err error) {
	t.failures.Add(1)
	late := r.overdue()
	if !r.trouble.Panic {
		r.trouble = Trouble{Err: err, Late: late != nil, Where: r.where}
	}
	if late != nil {
		t.overdue.Add(1)
		phase := "before_response"
		if r.sent {
			t.cutShort.Add(1)
			phase = "during_response"
		}
		addr, _ := r.Var("REMOTE_ADDR")
		t.log.Warn("request timed out", "reason", late, "phase", phase, "err", err, "rule", r.where, "uri", r.HTTP.RequestURI, "client", addr, "duration", time.Since(r.started).Round(time.Millisecond))
		return
	}
	if r.Context().Err() != nil { // the client disconnected, which canceled the operation
		t.log.Debug("routing rule canceled: client disconnected", "rule", r.where, "err", err)
		return
	}
	now := time.Now().Unix()
	last := t.lastFailure.Load()
	if now == last || !t.lastFailure.CompareAndSwap(last, now) {
		t.untold.Add(1)
		return
	}
	t.log.Warn("routing rule failed", "rule", r.where, "err", err, "uri", r.HTTP.RequestURI, "suppressed", t.untold.Swap(0))
}

func (t *Router) logRequest(r *Request) {
	ctx := r.Context()
	switch {
	case r.quiet:
		return
	case t.line != nil && t.only.wants(r) && t.lines != nil:
		io.WriteString(t.lines, t.line.text(r)+"\n") //nolint:errcheck // a log write error must not fail the request
		return
	case t.line != nil && t.only.wants(r):
		t.log.LogAttrs(ctx, slog.LevelInfo, "request", slog.String("line", t.line.text(r)))
		return
	case !t.log.Enabled(ctx, slog.LevelDebug):
		return
	}
	addr, _ := r.Var("REMOTE_ADDR")
	facts := []slog.Attr{
		slog.String("method", r.HTTP.Method), slog.String("uri", r.HTTP.RequestURI), slog.String("client", addr),
		slog.Int("status", r.Status()), slog.Int64("bytes", r.size), slog.Duration("duration", time.Since(r.started)),
	}
	for _, v := range r.logVars {
		facts = append(facts, slog.String(v.name, v.value))
	}
	t.log.LogAttrs(ctx, slog.LevelDebug, "request", facts...)
}
