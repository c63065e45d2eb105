package api

import (
	"bytes"
	"container/list"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"log/slog"
	"math"
	"net"
	"net/http"
	"strconv"
	"time"
	"unicode/utf8"
)

// maxRequestBytes limits the size of a request body. The largest cache value is 1 MiB, or 1.4 MiB in base64; the rest
// is for the key and the JSON syntax.
const maxRequestBytes = 2 << 20

const (
	// defaultTimeout applies to most requests, so that a node without a quorum returns an error instead of hanging.
	defaultTimeout = 5 * time.Second
	// handoverTimeout applies to drain, step-down and upgrade, which may wait for daemons to stop.
	handoverTimeout = time.Minute
	// backupTimeout applies to a backup, including its transfer.
	backupTimeout = 10 * time.Minute
	// authTestTimeout applies to an authentication test, which may call several backends with timeouts of their own.
	authTestTimeout = 30 * time.Second
	// alarmTestTimeout applies to an alarm test, which waits for the remote receiver.
	alarmTestTimeout = 30 * time.Second
	// metricsTimeout applies to a scrape of /metrics.
	metricsTimeout = 30 * time.Second
	// writeTimeout limits the time to send a response. It is added to the timeout of the route.
	writeTimeout = 10 * time.Second
	// idleTimeout exceeds that of common proxies (at most 2 minutes), so that the client closes an idle connection first.
	idleTimeout = 3 * time.Minute
	// keepAliveGrace is how long an idle connection may send one last request at shutdown.
	keepAliveGrace = 250 * time.Millisecond
	// readHeaderTimeout and readTimeout limit the time to read a request.
	readHeaderTimeout, readTimeout = 5 * time.Second, 30 * time.Second
	// shutdownTimeout is how long in-flight requests may continue at shutdown, and again how long they may take to
	// return after being canceled.
	shutdownTimeout = time.Second
)

// route is one API endpoint. Its handle function returns a value to encode as JSON, or an http.Handler that writes the
// response.
type route struct {
	method, path string // an empty method matches all
	scope        Scope  // smallest scope that may use the route; without one, every client is denied
	forProxies   bool   // the token is in proxyTokenHeader, because Authorization belongs to the proxy's client
	public       bool   // no client needs a token
	timeout      time.Duration
	handle       func(ctx context.Context, r *http.Request, n Node) (any, error)
}

// routes returns all endpoints. Keep openapi.yaml in step with it.
func routes(monitoring http.Handler) []route {
	const get, post = http.MethodGet, http.MethodPost
	handleMonitoring := func(context.Context, *http.Request, Node) (any, error) { return monitoring, nil }
	return []route{
		{method: get, path: "/v1/legions/{name}/lord", scope: ScopeRead, public: true, timeout: defaultTimeout, handle: handleLord},

		{path: "/metrics", scope: ScopeRead, timeout: metricsTimeout, handle: handleMonitoring},
		{path: "/livez", scope: ScopeRead, timeout: defaultTimeout, handle: handleMonitoring},
		{path: "/readyz", scope: ScopeRead, timeout: defaultTimeout, handle: handleMonitoring},
		{method: get, path: "/v1/status", scope: ScopeRead, timeout: defaultTimeout, handle: handleStatus},
		{method: get, path: "/v1/token", scope: ScopeRead, timeout: defaultTimeout, handle: handleToken},
		{method: get, path: "/v1/limits/counts", scope: ScopeRead, timeout: defaultTimeout, handle: handleLimitCounts},
		{method: get, path: "/v1/limits", scope: ScopeRead, timeout: defaultTimeout, handle: handleLimits},
		{method: get, path: "/v1/daemons", scope: ScopeRead, timeout: defaultTimeout, handle: handleDaemons},
		{method: get, path: "/v1/events", scope: ScopeRead, timeout: defaultTimeout, handle: handleEvents},

		{method: post, path: "/v1/cache", scope: ScopeUse, timeout: defaultTimeout, handle: handleCache}, // see also cacheScope
		{method: post, path: "/v1/limits/{name}/check", scope: ScopeUse, timeout: limitTimeout, handle: handleLimitCheck},
		{path: "/v1/forward-auth/{name}", scope: ScopeUse, forProxies: true, timeout: limitTimeout, handle: handleForwardAuth},

		{method: get, path: "/v1/limits/top", scope: ScopeAdmin, timeout: limitTimeout, handle: handleLimitTop},
		{method: post, path: "/v1/limits/{name}/show", scope: ScopeAdmin, timeout: limitTimeout, handle: handleLimitShow},
		{method: post, path: "/v1/limits/{name}/reset", scope: ScopeAdmin, timeout: limitTimeout, handle: handleLimitReset},
		{method: post, path: "/v1/limits/{name}/set", scope: ScopeAdmin, timeout: limitTimeout, handle: handleLimitSet},
		{method: post, path: "/v1/limits/{name}/unset", scope: ScopeAdmin, timeout: limitTimeout, handle: handleLimitUnset},
		{method: post, path: "/v1/drain", scope: ScopeAdmin, timeout: handoverTimeout, handle: handleDrain},
		{method: post, path: "/v1/legions/{name}/step-down", scope: ScopeAdmin, timeout: handoverTimeout, handle: handleStepDown},
		{method: post, path: "/v1/legions/{name}/clear", scope: ScopeAdmin, timeout: defaultTimeout, handle: handleClearLegion},
		{method: post, path: "/v1/members/{name}/drain", scope: ScopeAdmin, timeout: handoverTimeout, handle: handleMemberDrain},
		{method: post, path: "/v1/members/{name}/forget", scope: ScopeAdmin, timeout: defaultTimeout, handle: handleForget},
		{method: post, path: "/v1/leave", scope: ScopeAdmin, timeout: handoverTimeout, handle: handleLeave},
		{method: get, path: "/v1/backup", scope: ScopeAdmin, timeout: backupTimeout, handle: handleBackup},
		{method: post, path: "/v1/auth/test", scope: ScopeAdmin, timeout: authTestTimeout, handle: handleAuthTest},
		{method: post, path: "/v1/alarms/{name}", scope: ScopeAdmin, timeout: defaultTimeout, handle: handleRaiseAlarm},
		{method: post, path: "/v1/alarms/{name}/test", scope: ScopeAdmin, timeout: alarmTestTimeout, handle: handleAlarmTest},
		{method: get, path: "/v1/crons/{name}/runs", scope: ScopeAdmin, timeout: defaultTimeout, handle: handleCronHistory},
		{method: post, path: "/v1/crons/{name}/run", scope: ScopeAdmin, timeout: defaultTimeout, handle: handleStartCronJob},
		{method: get, path: "/v1/daemons/{name}/logs", scope: ScopeAdmin, timeout: defaultTimeout, handle: handleDaemonLogs},
		{method: post, path: "/v1/daemons/{name}/restart", scope: ScopeAdmin, timeout: handoverTimeout, handle: handleDaemonRestart},

		{method: post, path: "/v1/upgrade", scope: scopeLocal, timeout: handoverTimeout, handle: handleUpgrade}, // executes any file
		{method: get, path: "/v1/members/{name}/status", scope: scopeLocal, timeout: defaultTimeout, handle: handleMemberStatus},
		{method: post, path: "/v1/members/{name}/reload", scope: scopeLocal, timeout: handoverTimeout, handle: handleMemberReload},
	}
}

// streamResponse is a response body that is copied to the client instead of being encoded as JSON.
type streamResponse struct {
	contentType string
	size        int64
	io.ReadCloser
}

func handleStatus(ctx context.Context, _ *http.Request, n Node) (any, error) {
	if !grantedScope(ctx).permits(ScopeAdmin) {
		return n.Status().withoutProcessDetails(), nil
	}
	return n.Status(), nil
}

func handleCache(ctx context.Context, r *http.Request, n Node) (any, error) {
	var req CacheRequest
	if err := decode(r.Body, &req); err != nil {
		return nil, err
	}
	if err := authorize(grantedScope(ctx), cacheScope(req.Verb), "a cache operation other than inc, dec, mul and div"); err != nil {
		return nil, err
	}
	return n.Cache(ctx, req)
}

func handleDrain(ctx context.Context, r *http.Request, n Node) (any, error) {
	off, err := boolParam(r, "off")
	if err != nil {
		return nil, err
	}
	force, err := boolParam(r, "force")
	if err == nil && !off && !force {
		err = n.CheckDrain()
	}
	if err != nil {
		return nil, err
	}
	return DrainResponse{!off}, n.Drain(ctx, !off)
}

func handleStepDown(ctx context.Context, r *http.Request, n Node) (any, error) {
	name := r.PathValue("name")
	return StepDownResponse{name}, n.StepDown(ctx, name, r.URL.Query().Get("to"))
}

func handleClearLegion(ctx context.Context, r *http.Request, n Node) (any, error) {
	name := r.PathValue("name")
	return ClearLegionResponse{name}, n.ClearLegion(ctx, name)
}

// handleLord serves the health check of a load balancer. It needs no token, so an unknown legion gets the same response
// as one with another lord.
func handleLord(_ context.Context, r *http.Request, n Node) (any, error) {
	healthy, status := n.IsHealthyLord(r.PathValue("name")), http.StatusServiceUnavailable
	if healthy {
		status = http.StatusOK
	}
	return http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Cache-Control", "no-store")
		writeJSON(w, status, LordResponse{healthy})
	}), nil
}

func handleForget(ctx context.Context, r *http.Request, n Node) (any, error) {
	name := r.PathValue("name")
	return ForgetResponse{name}, n.Forget(ctx, name)
}

func handleCronHistory(ctx context.Context, r *http.Request, n Node) (any, error) {
	return n.CronHistory(ctx, r.PathValue("name"))
}

func handleStartCronJob(ctx context.Context, r *http.Request, n Node) (any, error) {
	return n.StartCronJob(ctx, r.PathValue("name"))
}

func handleUpgrade(ctx context.Context, r *http.Request, n Node) (any, error) {
	var req UpgradeRequest
	if err := decode(r.Body, &req); err != nil {
		return nil, err
	}
	return n.Upgrade(ctx, req)
}

func handleBackup(ctx context.Context, r *http.Request, n Node) (any, error) {
	stale, err := boolParam(r, "stale")
	if err != nil {
		return nil, err
	}
	size, body, err := n.Backup(ctx, stale)
	if err != nil {
		return nil, err
	}
	return &streamResponse{"application/x-tar", size, body}, nil
}

// boolParam parses a query parameter that must be 0, 1 or absent.
func boolParam(r *http.Request, name string) (bool, error) {
	switch v := r.URL.Query().Get(name); v {
	case "", "0":
		return false, nil
	case "1":
		return true, nil
	default:
		return false, &Error{BadRequest, fmt.Sprintf("invalid query parameter %s=%s: must be 0 or 1", name, v)}
	}
}

func handleAuthTest(ctx context.Context, r *http.Request, n Node) (any, error) {
	var req AuthTestRequest
	if err := decode(r.Body, &req); err != nil {
		return nil, err
	}
	return n.TestAuth(ctx, req)
}

func handleRaiseAlarm(ctx context.Context, r *http.Request, n Node) (any, error) {
	var req AlarmRequest
	if err := decode(r.Body, &req); err != nil {
		return nil, err
	}
	name := r.PathValue("name")
	return AlarmResponse{name}, n.RaiseAlarm(ctx, name, req.Text)
}

func handleAlarmTest(ctx context.Context, r *http.Request, n Node) (any, error) {
	name := r.PathValue("name")
	return AlarmResponse{name}, n.TestAlarm(ctx, name)
}

// decode parses a request body that must contain exactly one JSON value. Unknown fields are rejected: if a misspelled
// "amount" were ignored, inc would silently add 1.
func decode(body io.Reader, into any) error {
	b, err := io.ReadAll(body)
	var tooLarge *http.MaxBytesError
	switch {
	case errors.As(err, &tooLarge):
		return &Error{BadRequest, fmt.Sprintf("request body is longer than %d bytes", tooLarge.Limit)}
	case err != nil:
		return &Error{BadRequest, fmt.Sprintf("read request body: %v", err)}
	case !utf8.Valid(b): // the decoder would substitute U+FFFD, which could merge two keys
		return &Error{BadRequest, "request body is not valid UTF-8"}
	}
	d := json.NewDecoder(bytes.NewReader(b))
	d.DisallowUnknownFields()
	if err := d.Decode(into); err != nil {
		return &Error{BadRequest, fmt.Sprintf("invalid JSON in request body: %v", err)}
	}
	if _, err := d.Token(); err != io.EOF { //nolint:errorlint // the decoder returns io.EOF unwrapped
		return &Error{BadRequest, "request body has trailing data after the JSON value"}
	}
	return nil
}

// Handler returns an HTTP handler that serves the API of n under /v1, as well as /metrics, /livez and /readyz. The
// handler does not authenticate clients; the listener from [Listen] does.
func Handler(n Node) http.Handler {
	return newHandler(n, routes(n.MonitoringHandler()), func(*http.Request, route) Scope { return scopeLocal })
}

// newHandler returns a handler that serves table. Every request passes through authenticate, which returns the scope of
// its client.
func newHandler(n Node, table []route, authenticate func(*http.Request, route) Scope) http.Handler {
	mux := http.NewServeMux()
	register := func(pattern string, rt route, serve http.HandlerFunc) {
		if !rt.public {
			serve = protectConn(serve)
		}
		mux.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) {
			granted := authenticate(r, rt)
			if err := authorize(granted, rt.scope, r.URL.Path); err != nil {
				rt.writeDenial(w, granted, err)
				return
			}
			serve(w, r.WithContext(context.WithValue(r.Context(), scopeKey{}, granted)))
		})
	}
	anyToken := route{scope: ScopeRead}
	for _, rt := range table {
		register(rt.method+" "+rt.path, rt, func(w http.ResponseWriter, r *http.Request) { rt.serve(w, r, n) })
		if rt.method == "" {
			continue
		}
		register(rt.path, anyToken, func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Allow", rt.method)
			writeJSON(w, http.StatusMethodNotAllowed, &Error{BadRequest, fmt.Sprintf("%s requires method %s, not %s", r.URL.Path, rt.method, r.Method)})
		})
	}
	register("/", anyToken, func(w http.ResponseWriter, r *http.Request) {
		writeError(w, &Error{NotFound, fmt.Sprintf("no such endpoint: %s", r.URL.Path)})
	})
	return mux
}

// serve responds to an authorized request.
func (rt route) serve(w http.ResponseWriter, r *http.Request, n Node) {
	_ = http.NewResponseController(w).SetWriteDeadline(time.Now().Add(rt.timeout + writeTimeout)) // not every writer has one
	r.Body = http.MaxBytesReader(w, r.Body, maxRequestBytes)
	ctx, cancel := context.WithTimeout(r.Context(), rt.timeout)
	defer cancel()
	result, err := rt.handle(ctx, r, n)
	if err != nil {
		writeError(w, err)
		return
	}
	if h, ok := result.(http.Handler); ok {
		h.ServeHTTP(w, r)
		return
	}
	writeJSON(w, http.StatusOK, result)
}

// Serve serves the API of n on l until ctx is done, and closes l. In-flight requests then have one second to finish
// before they are canceled. No handler is running when Serve returns. It returns an error only if the listener fails.
func Serve(ctx context.Context, l net.Listener, n Node) error {
	return runServer(ctx, l, Handler(n), math.MaxInt, nil)
}

// runServer implements [Serve] with a limit on open connections. It does not use http.Server.Shutdown, which drops the
// request of a connection that has just been accepted.
func runServer(ctx context.Context, l net.Listener, handler http.Handler, connLimit int, logger *slog.Logger) error {
	var errorLog *log.Logger
	if logger != nil { // nil only without a limit
		errorLog = slog.NewLogLogger(logger.Handler(), slog.LevelDebug)
	}
	requests, cancelRequests := context.WithCancel(context.WithoutCancel(ctx))
	defer cancelRequests()
	conns := &connSet{limit: connLimit, log: logger, conns: map[net.Conn]*list.Element{}}
	srv := &http.Server{
		Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if ctx.Err() != nil {
				w.Header().Set("Connection", "close")
			}
			handler.ServeHTTP(w, r)
		}),
		BaseContext:       func(net.Listener) context.Context { return requests },
		ConnContext:       conns.add,
		ConnState:         conns.observe,
		ReadHeaderTimeout: readHeaderTimeout,
		ReadTimeout:       readTimeout,
		WriteTimeout:      writeTimeout,
		IdleTimeout:       idleTimeout,
		MaxHeaderBytes:    maxHeaderBytes,
		ErrorLog:          errorLog,
	}
	accepting := make(chan error, 1)
	go func() { accepting <- srv.Serve(l) }()
	var err error
	select {
	case err = <-accepting:
		err = fmt.Errorf("serve admin API: %w", err)
	case <-ctx.Done():
		l.Close()
		<-accepting // net.ErrClosed
	}

	closed := make(chan struct{})
	go func() {
		conns.open.Wait()
		close(closed)
	}()
	wait := func(d time.Duration) {
		select {
		case <-closed:
		case <-time.After(d):
		}
	}
	wait(keepAliveGrace)            // closing an idle connection would race with the client's next request
	srv.SetKeepAlivesEnabled(false) // closes idle connections
	wait(shutdownTimeout - keepAliveGrace)
	cancelRequests()
	wait(shutdownTimeout)
	srv.Close()
	<-closed
	return err
}

// ServeHTTP copies the stream to w and closes it. A copy error cannot be reported, but Content-Length lets the client
// detect truncation.
func (s *streamResponse) ServeHTTP(w http.ResponseWriter, _ *http.Request) {
	defer s.Close()
	w.Header().Set("Content-Type", s.contentType)
	w.Header().Set("Content-Length", strconv.FormatInt(s.size, 10))
	_, _ = io.Copy(w, s)
}

func writeJSON(w http.ResponseWriter, status int, v any) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	_ = json.NewEncoder(w).Encode(v) // fails only if the client has disconnected
}

// writeError writes err as an error response. It is the only place that maps errors to kinds.
func writeError(w http.ResponseWriter, err error) {
	var e *Error
	switch {
	case errors.As(err, &e):
	case errors.Is(err, context.DeadlineExceeded):
		e = &Error{NoQuorum, fmt.Sprintf("operation timed out, but may still be applied: %v", err)}
	case errors.Is(err, context.Canceled):
		e = &Error{NoQuorum, "the node is stopping; the operation may still be applied"}
	default:
		e = &Error{Failed, err.Error()}
	}
	if e.Kind == Unauthorized {
		w.Header().Set("WWW-Authenticate", `Bearer realm="cohort"`)
	}
	writeJSON(w, e.Kind.HTTPStatus(), e)
}
