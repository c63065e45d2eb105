package api

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strconv"
	"sync"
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
	// readHeaderTimeout and readTimeout limit the time to read a request.
	readHeaderTimeout, readTimeout = 5 * time.Second, 30 * time.Second
	// shutdownTimeout is how long in-flight requests may continue at shutdown, and again how long they may take to
	// return after being canceled.
	shutdownTimeout = time.Second
)

// route is one API endpoint. Its handle function returns a value to encode as JSON, or a *streamResponse.
type route struct {
	method, path string
	timeout      time.Duration
	handle       func(ctx context.Context, r *http.Request, n Node) (any, error)
}

// routes returns all endpoints under /v1.
func routes() []route {
	return []route{
		{http.MethodGet, "/v1/status", defaultTimeout, handleStatus},
		{http.MethodPost, "/v1/cache", defaultTimeout, handleCache},
		{http.MethodPost, "/v1/drain", handoverTimeout, handleDrain},
		{http.MethodPost, "/v1/legions/{name}/step-down", handoverTimeout, handleStepDown},
		{http.MethodPost, "/v1/members/{name}/forget", defaultTimeout, handleForget},
		{http.MethodPost, "/v1/upgrade", handoverTimeout, handleUpgrade},
		{http.MethodGet, "/v1/backup", backupTimeout, handleBackup},
		{http.MethodPost, "/v1/auth/test", authTestTimeout, handleAuthTest},
		{http.MethodPost, "/v1/alarms/{name}", defaultTimeout, handleRaiseAlarm},
		{http.MethodPost, "/v1/alarms/{name}/test", alarmTestTimeout, handleAlarmTest},
		{http.MethodGet, "/v1/crons/{name}/runs", defaultTimeout, handleCronHistory},
		{http.MethodPost, "/v1/crons/{name}/run", defaultTimeout, handleStartCronJob},
	}
}

// streamResponse is a response body that is copied to the client instead of being encoded as JSON.
type streamResponse struct {
	contentType string
	size        int64
	io.ReadCloser
}

func handleStatus(_ context.Context, _ *http.Request, n Node) (any, error) { return n.Status(), nil }

func handleCache(ctx context.Context, r *http.Request, n Node) (any, error) {
	var req CacheRequest
	if err := decode(r.Body, &req); err != nil {
		return nil, err
	}
	return n.Cache(ctx, req)
}

func handleDrain(ctx context.Context, r *http.Request, n Node) (any, error) {
	off, err := boolParam(r, "off")
	if err != nil {
		return nil, err
	}
	return DrainResponse{!off}, n.Drain(ctx, !off)
}

func handleStepDown(ctx context.Context, r *http.Request, n Node) (any, error) {
	name := r.PathValue("name")
	return StepDownResponse{name}, n.StepDown(ctx, name)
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
	mux := http.NewServeMux()
	for _, rt := range routes() {
		mux.HandleFunc(rt.method+" "+rt.path, func(w http.ResponseWriter, r *http.Request) {
			r.Body = http.MaxBytesReader(w, r.Body, maxRequestBytes)
			ctx, cancel := context.WithTimeout(r.Context(), rt.timeout)
			defer cancel()
			result, err := rt.handle(ctx, r, n)
			if err != nil {
				writeError(w, err)
				return
			}
			if s, ok := result.(*streamResponse); ok {
				s.send(w)
				return
			}
			writeJSON(w, http.StatusOK, result)
		})
		mux.HandleFunc(rt.path, func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Allow", rt.method)
			writeJSON(w, http.StatusMethodNotAllowed, &Error{BadRequest, fmt.Sprintf("%s requires method %s, not %s", r.URL.Path, rt.method, r.Method)})
		})
	}
	monitoring := n.MonitoringHandler()
	for _, path := range []string{"/metrics", "/livez", "/readyz"} {
		mux.Handle(path, monitoring)
	}
	mux.HandleFunc("/", func(w http.ResponseWriter, r *http.Request) {
		writeError(w, &Error{NotFound, fmt.Sprintf("no such endpoint: %s", r.URL.Path)})
	})
	return mux
}

// Serve serves the API of n on l until ctx is done, and closes l. In-flight requests then have one second to finish
// before they are canceled. No handler is running when Serve returns. It returns an error only if the listener fails.
func Serve(ctx context.Context, l net.Listener, n Node) error {
	requests, cancelRequests := context.WithCancel(context.WithoutCancel(ctx))
	defer cancelRequests()
	var inFlight sync.RWMutex // read-locked by each request; the final Lock waits for them and blocks new ones
	handler := Handler(n)
	srv := &http.Server{
		Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if inFlight.TryRLock() {
				defer inFlight.RUnlock()
				handler.ServeHTTP(w, r)
			}
		}),
		BaseContext:       func(net.Listener) context.Context { return requests },
		ReadHeaderTimeout: readHeaderTimeout,
		ReadTimeout:       readTimeout,
		IdleTimeout:       time.Minute,
	}
	failed := make(chan error, 1)
	go func() { failed <- srv.Serve(l) }()
	var err error
	select {
	case err = <-failed:
		err = fmt.Errorf("serve admin socket: %w", err)
	case <-ctx.Done():
	}
	if !shutdown(ctx, srv) {
		cancelRequests()
		if !shutdown(ctx, srv) {
			srv.Close()
		}
	}
	if err == nil {
		<-failed // http.ErrServerClosed
	}
	inFlight.Lock()
	return err
}

// shutdown stops accepting requests and reports whether the in-flight ones finished within shutdownTimeout.
func shutdown(ctx context.Context, srv *http.Server) bool {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), shutdownTimeout)
	defer cancel()
	return srv.Shutdown(ctx) == nil
}

// send copies the stream to w and closes it. A copy error cannot be reported, but Content-Length lets the client detect
// truncation.
func (s *streamResponse) send(w http.ResponseWriter) {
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
	writeJSON(w, e.Kind.HTTPStatus(), e)
}
