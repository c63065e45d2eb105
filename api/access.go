package api

import (
	"context"
	"crypto/sha256"
	"crypto/subtle"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
)

// Scope is a level of access to the API. Each scope includes the smaller ones. The zero Scope permits nothing.
type Scope int

// The scopes, from smallest to largest.
const (
	ScopeRead  Scope = iota + 1 // status and metrics
	ScopeUse                    // limit checks and cache arithmetic
	ScopeAdmin                  // everything except upgrades
	scopeLocal                  // clients of the unix socket; no token has this scope
)

var scopeNames = [...]string{"none", "read", "use", "admin", "local"}

// String returns the name of the scope, as written in the api-token option.
func (s Scope) String() string {
	if s < 0 || int(s) >= len(scopeNames) {
		return fmt.Sprintf("Scope(%d)", int(s))
	}
	return scopeNames[s]
}

// permits reports whether s includes required. Nothing includes the zero Scope, so a route that declares no scope is
// denied to every client.
func (s Scope) permits(required Scope) bool { return required > 0 && s >= required }

// Token is a bearer token and its scope. It holds only a digest of the secret, so it is safe to print.
type Token struct {
	Scope  Scope
	Digest [sha256.Size]byte // SHA-256 of the secret
}

// ParseToken parses SCOPE:TOKEN. Its errors never contain any part of text.
func ParseToken(text string) (Token, error) {
	name, secret, _ := strings.Cut(text, ":")
	scope := Scope(slices.Index(scopeNames[:], name))
	switch {
	case scope < ScopeRead || scope > ScopeAdmin:
		return Token{}, errors.New("expected SCOPE:TOKEN, where SCOPE is read, use or admin")
	case secret == "":
		return Token{}, errors.New("the token is empty; generate one with `cohort secret`")
	case strings.ContainsFunc(secret, func(c rune) bool { return c <= ' ' || c > '~' }):
		return Token{}, errors.New("the token must consist of printable ASCII characters, without spaces")
	}
	return Token{scope, sha256.Sum256([]byte(secret))}, nil
}

// Access determines what clients on the network may do. The zero value denies every request that needs a token.
type Access struct {
	Tokens []Token
	// Dashboard serves GET and HEAD requests for / and /assets/, which need no token. It must serve only static files.
	// It may be nil.
	Dashboard http.Handler
}

// proxyTokenHeader carries the token of a forward-auth subrequest, as its whole value.
const proxyTokenHeader = "Cohort-Token"

// bearerToken returns the token in the Authorization header, or "".
func bearerToken(h http.Header) string {
	scheme, secret, _ := strings.Cut(h.Get("Authorization"), " ")
	if !strings.EqualFold(scheme, "Bearer") {
		return ""
	}
	return strings.TrimLeft(secret, " ")
}

// tokenScope returns the scope of a token, or 0. It compares fixed-size digests with all tokens, so its duration
// reveals neither a token's content or length nor which token matched.
func (a Access) tokenScope(secret string) Scope {
	if secret == "" {
		return 0
	}
	digest := sha256.Sum256([]byte(secret))
	scope := 0
	for _, t := range a.Tokens {
		scope = subtle.ConstantTimeSelect(subtle.ConstantTimeCompare(digest[:], t.Digest[:]), int(t.Scope), scope)
	}
	return min(Scope(scope), ScopeAdmin)
}

// authenticate returns the scope of a network client for one route. The client's address grants nothing, because a
// proxy may also pass on the requests of its own clients.
func (a Access) authenticate(r *http.Request, rt route) Scope {
	switch {
	case rt.public:
		return rt.scope
	case rt.forProxies:
		return a.tokenScope(strings.Join(r.Header[proxyTokenHeader], ", ")) // no token contains a space
	}
	return a.tokenScope(bearerToken(r.Header))
}

// writeDenial responds with err, the result of authorize. If the route does not take a bearer token, it names the
// header that the route does take.
func (rt route) writeDenial(w http.ResponseWriter, granted Scope, err error) {
	if !rt.forProxies || granted > 0 {
		writeError(w, err)
		return
	}
	w.Header().Set("WWW-Authenticate", proxyTokenHeader+` realm="cohort"`)
	writeJSON(w, http.StatusUnauthorized, &Error{Unauthorized, "missing or invalid token: the proxy must send the header " + proxyTokenHeader + ": TOKEN"})
}

// authorize returns an error unless granted includes required. what names the operation.
func authorize(granted, required Scope, what string) error {
	switch {
	case granted.permits(required):
		return nil
	case granted <= 0:
		return &Error{Unauthorized, "missing or invalid token: send the header Authorization: Bearer TOKEN"}
	case required == scopeLocal:
		return &Error{Forbidden, what + " is available only on the node's unix socket"}
	}
	return &Error{Forbidden, fmt.Sprintf("%s requires the scope %s, but the token has the scope %s", what, required, granted)}
}

// scopeKey is the context key for the scope of a request's client.
type scopeKey struct{}

func grantedScope(ctx context.Context) Scope {
	scope, _ := ctx.Value(scopeKey{}).(Scope)
	return scope
}

// TokenResponse is the response of GET /v1/token.
type TokenResponse struct {
	Scope string `json:"scope"` // "read", "use" or "admin"; "local" on the unix socket
}

func handleToken(ctx context.Context, _ *http.Request, _ Node) (any, error) {
	return TokenResponse{grantedScope(ctx).String()}, nil
}

// cacheScope returns the scope that a cache operation requires. Only arithmetic is available below ScopeAdmin.
func cacheScope(verb string) Scope {
	switch verb {
	case "inc", "dec", "mul", "div":
		return ScopeUse
	}
	return ScopeAdmin
}

// withoutProcessDetails returns a copy of s without the command lines and output of daemons and cron jobs, which may
// contain secrets.
func (s Status) withoutProcessDetails() Status {
	s.Daemons, s.Crons = slices.Clone(s.Daemons), slices.Clone(s.Crons)
	for i := range s.Daemons {
		s.Daemons[i].Command, s.Daemons[i].Output = "", nil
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
