package host

import (
	"bytes"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"slices"
	"strings"
	"syscall"
	"time"
	"unicode/utf8"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/cachefsm"
)

// Route is one endpoint of the admin API. api/openapi.yaml must list it with the same scope.
type Route struct {
	Pattern string        // "METHOD PATH" as for http.ServeMux, or only a path for all methods
	Scope   Scope         // smallest scope that may use the route; without one, every client is denied
	Timeout time.Duration // deadline of the request's context; 0 means api.DefaultTimeout
	MaxBody int64         // limit on the request body, in bytes; 0 means SmallBody
	Handle  Handler

	// StopTime returns how long the programs that the request stops may take to exit. If Timeout is too short for that,
	// it is extended. StopTime may be nil.
	StopTime func(*Request) time.Duration

	Public     bool // no client needs a token
	ForProxies bool // the token is in the Cohort-Token header, because Authorization belongs to the proxy's client
	Gated      bool // on the admin socket, a reload completes or refuses the request instead of interrupting it
}

// Values for Route.MaxBody, in bytes.
const (
	SmallBody = 8 << 10   // names, paths and numbers
	TextBody  = 128 << 10 // a message, or a key that may be as long as a request header
	BulkBody  = 2 << 20   // a batch, or the largest cache value, which has 1.4 MiB in base64
)

// Handler serves a route, and must be safe for concurrent use. Its result is encoded as JSON, unless it is an
// http.Handler, which then writes the response.
//
// An error that is or wraps an [*api.Error] has that kind. Context errors are reported as [api.NoQuorum], and all others
// as [api.Failed].
type Handler func(*Request) (any, error)

// QuorumError puts the error of a raft operation that lacked a quorum into the operator's terms, with the kind
// [api.NoQuorum]. It returns other errors unchanged.
func QuorumError(err error) error {
	switch {
	case errors.Is(err, cachefsm.ErrOutcomeUnknown): // checked first, because an error can match both cases
		return api.Errorf(api.NoQuorum, "quorum lost during the operation; it may or may not have been applied")
	case errors.Is(err, cachefsm.ErrNoLeader):
		return api.Errorf(api.NoQuorum, "no quorum: more than half of the voters must run and reach each other (cohort members shows them)")
	}
	return err
}

// AddRoutes registers endpoints of the admin API.
func (h *Host) AddRoutes(routes []Route) {
	for _, rt := range routes {
		if slices.ContainsFunc(h.Routes(), func(other Route) bool { return other.Pattern == rt.Pattern }) {
			panic("host: duplicate route " + rt.Pattern)
		}
		h.routes = append(h.routes, rt)
	}
}

// Routes returns the registered routes and the two that belong to no feature.
func (h *Host) Routes() []Route {
	routes := append([]Route{
		{Pattern: "GET /v1/status", Scope: ScopeRead, Handle: func(r *Request) (any, error) { return r.Redact(h.Status()), nil }},
		{
			Pattern: "GET /v1/token",
			Scope:   ScopeRead,
			Handle:  func(r *Request) (any, error) { return api.TokenResponse{Scope: r.Scope.String()}, nil },
		},
	}, h.routes...)

	for i, rt := range routes {
		// Monitoring continues. So do the routes of lock holders, which commit their ops and must be able to stop in order.
		if strings.Contains(rt.Pattern, "/v1/") && rt.Scope != ScopeApp {
			routes[i].Handle = h.unlessHalted(rt.Handle)
		}
	}
	return routes
}

// SetHalted supplies a function that returns why a replica of this node has stopped for good, or nil. From then on, the API
// responds with that error, because most routes read a replica directly and would present its frozen state as current.
func (h *Host) SetHalted(halted func() error) { h.halted = halted }

func (h *Host) unlessHalted(next Handler) Handler {
	return func(r *Request) (any, error) {
		if h.halted == nil {
			return next(r)
		}
		if err := h.halted(); err != nil {
			return nil, api.Errorf(api.NotReady, "the node is stopping: %v", err)
		}
		return next(r)
	}
}

// AddStatus registers a function that fills in a feature's fields of the node's status.
func (h *Host) AddStatus(fill func(*api.Status)) { h.status = append(h.status, fill) }

// Status calls the functions of AddStatus in order, and returns the result.
func (h *Host) Status() (s api.Status) {
	for _, fill := range h.status {
		fill(&s)
	}
	return s
}

// Request is an authorized request to a route.
type Request struct {
	*http.Request
	Scope Scope         // of the client
	Peer  syscall.Ucred // of the client; set only on the app socket, and for ScopeApp, ScopeAdmin and ScopeLocal on the admin socket

	// Caller identifies the client in log records, as keys and values. It is set only for routes of ScopeLimits.
	Caller []any
}

// Name returns the value of the wildcard {name} in the route's path.
func (r *Request) Name() string { return r.PathValue("name") }

// Query returns the value of a query parameter, or "".
func (r *Request) Query(name string) string { return r.URL.Query().Get(name) }

// Flag parses a query parameter that must be 0, 1 or absent.
func (r *Request) Flag(name string) (bool, error) {
	switch v := r.Query(name); v {
	case "", "0":
		return false, nil
	case "1":
		return true, nil
	default:
		return false, api.Errorf(api.BadRequest, "invalid query parameter %s=%s: must be 0 or 1", name, v)
	}
}

// Decode parses the request body, which must contain exactly one JSON value. Unknown fields are rejected: if a misspelled
// "amount" were ignored, inc would silently add 1.
func (r *Request) Decode(into any) error {
	b, err := io.ReadAll(r.Body)
	var tooLarge *http.MaxBytesError
	switch {
	case errors.As(err, &tooLarge):
		return api.Errorf(api.BadRequest, "request body is longer than %d bytes", tooLarge.Limit)
	case err != nil:
		return api.Errorf(api.BadRequest, "read request body: %v", err)
	case !utf8.Valid(b): // the decoder would substitute U+FFFD, which could merge two keys
		return &api.Error{Kind: api.BadRequest, Message: "request body is not valid UTF-8"}
	}

	d := json.NewDecoder(bytes.NewReader(b))
	d.DisallowUnknownFields()
	if err := d.Decode(into); err != nil {
		return api.Errorf(api.BadRequest, "invalid JSON in request body: %v", err)
	}

	if _, err := d.Token(); err != io.EOF { // the decoder returns io.EOF unwrapped
		return &api.Error{Kind: api.BadRequest, Message: "request body has trailing data after the JSON value"}
	}
	return nil
}

// Redact returns s as the client may see it. Below ScopeAdmin, that is a copy without the command lines and output of
// daemons and cron jobs, which may contain secrets.
func (r *Request) Redact(s api.Status) api.Status {
	if r.Scope.Permits(ScopeAdmin) {
		return s
	}

	s.Daemons = slices.Clone(s.Daemons)
	s.Crons = slices.Clone(s.Crons)
	for i := range s.Daemons {
		s.Daemons[i].Command = ""
		s.Daemons[i].Output = nil
	}

	for i := range s.Crons {
		job := &s.Crons[i]
		job.Command = ""
		if job.LastRun != nil {
			run := *job.LastRun
			run.Output = nil
			job.LastRun = &run
		}
	}
	return s
}

// WithBody returns a Handler that decodes the request body and passes it to handle.
func WithBody[T any](handle func(r *Request, body T) (any, error)) Handler {
	return func(r *Request) (any, error) {
		var body T
		if err := r.Decode(&body); err != nil {
			return nil, err
		}
		return handle(r, body)
	}
}

// Serve returns a Handler that leaves the response to h.
func Serve(h http.Handler) Handler { return func(*Request) (any, error) { return h, nil } }

// WriteJSON writes a response with the given status and v as its body.
func WriteJSON(w http.ResponseWriter, status int, v any) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	_ = json.NewEncoder(w).Encode(v) // fails only if the client has disconnected
}
