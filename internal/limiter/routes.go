package limiter

import (
	"io"
	"net/http"
	"strconv"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/host"
)

// defaultTopKeys and maxTopKeys bound the length of an api.LimitTop.
const defaultTopKeys, maxTopKeys = 20, 1000

func (l *Limiter) routes() []host.Route {
	const read, use, admin, timeout = host.ScopeRead, host.ScopeUse, host.ScopeAdmin, api.LimitTimeout
	return []host.Route{
		{Pattern: "GET /v1/limits", Scope: read, Handle: func(*host.Request) (any, error) { return l.List(), nil }},
		{Pattern: "GET /v1/limits/counts", Scope: read, Handle: func(r *host.Request) (any, error) { return l.Counts(r.Context()), nil }},
		{Pattern: "POST /v1/limits/{name}/check", Scope: use, Timeout: timeout, Gated: true, Handle: host.WithBody(l.handleCheck)},
		{Pattern: "/v1/forward-auth/{name}", Scope: use, Timeout: timeout, ForProxies: true, Handle: l.handleForwardAuth},
		{Pattern: "GET /v1/limits/top", Scope: admin, Timeout: timeout, Handle: l.handleTop},
		{Pattern: "POST /v1/limits/{name}/reset", Scope: admin, Timeout: timeout, Handle: host.WithBody(l.handleReset)},
		{Pattern: "POST /v1/limits/{name}/show", Scope: admin, Timeout: timeout, Handle: host.WithBody(func(r *host.Request, key api.LimitKey) (any, error) {
			return l.Show(r.Context(), r.Name(), key)
		})},
		{Pattern: "POST /v1/limits/{name}/set", Scope: admin, Timeout: timeout, Handle: host.WithBody(func(r *host.Request, req api.LimitSetRequest) (any, error) {
			return api.LimitResponse{Limit: r.Name()}, l.Set(r.Context(), r.Name(), req.LimitKey, req.Rates)
		})},
		{Pattern: "POST /v1/limits/{name}/unset", Scope: admin, Timeout: timeout, Handle: host.WithBody(func(r *host.Request, key api.LimitKey) (any, error) {
			return api.LimitResponse{Limit: r.Name()}, l.Unset(r.Context(), r.Name(), key)
		})},
	}
}

func (l *Limiter) handleTop(r *host.Request) (any, error) {
	count := defaultTopKeys
	if r.URL.Query().Has("n") {
		var err error
		if count, err = strconv.Atoi(r.Query("n")); err != nil || count < 1 || count > maxTopKeys {
			return nil, api.Errorf(api.BadRequest, "invalid number of keys n=%s: must be from 1 to %d", r.Query("n"), maxTopKeys)
		}
	}
	return l.Top(r.Context(), r.Query("limit"), count)
}

func (l *Limiter) handleCheck(r *host.Request, req api.LimitCheckRequest) (any, error) {
	var cost int64 // 0 selects the configured cost
	if req.Cost != nil {
		if cost = *req.Cost; cost < 1 {
			return nil, api.Errorf(api.BadRequest, "invalid cost %d: must be at least 1", cost)
		}
	}
	d, err := l.Check(r.Context(), r.Name(), req.LimitKey, cost)
	return api.LimitDecision{Allowed: d.Allowed, Remaining: d.Remaining, RetryAfter: d.RetryAfter, Limit: d.Limit, Fallback: d.Fallback}, err
}

func (l *Limiter) handleReset(r *host.Request, req api.LimitKey) (any, error) {
	done, key := api.LimitResponse{Limit: r.Name()}, api.LimitKey{Key: req.Key, Address: req.Address}
	switch {
	case req.ID == "":
		return done, l.Reset(r.Context(), r.Name(), key)
	case key != api.LimitKey{}:
		return nil, api.Errorf(api.BadRequest, "id cannot be combined with key or address")
	}
	return done, l.ResetID(r.Context(), r.Name(), req.ID)
}

// handleForwardAuth responds to a reverse proxy's subrequest. Unknown query parameters are ignored, because
// Caddy passes on the query of the original request.
func (l *Limiter) handleForwardAuth(r *host.Request) (any, error) {
	refusal := http.StatusTooManyRequests
	switch r.Query("style") {
	case "":
	case "nginx":
		refusal = http.StatusForbidden // auth_request turns a 429 into a 500
	default:
		return nil, api.Errorf(api.BadRequest, "unknown style; use style=nginx or omit the parameter")
	}
	original, err := l.proxies.OriginalRequest(r.Request)
	if err != nil {
		return nil, api.Errorf(api.BadRequest, "%v", err)
	}
	d, err := l.CheckForwarded(r.Context(), r.Name(), original)
	return http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		if d.SetHeaders(w.Header()); !d.Allowed {
			w.Header().Set("Content-Type", "text/plain; charset=utf-8")
			w.WriteHeader(refusal)
			_, _ = io.WriteString(w, d.Body()) // fails only if the proxy has disconnected
		}
	}), err
}
