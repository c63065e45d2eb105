package host

import (
	"fmt"

	"github.com/cohortd/cohort/api"
)

// Scope is a level of access to the API. Each scope includes the smaller ones, except that ScopeApp does not include
// ScopeLimits or ScopeAdmin. The zero Scope permits nothing.
type Scope int

// The scopes, from smallest to largest.
const (
	ScopeRead   Scope = iota + 1 // status and metrics
	ScopeUse                     // limit checks and cache arithmetic
	ScopeLimits                  // the keys of limits: their state, plans, grants and blocks
	ScopeAdmin                   // everything except locks and upgrades
	ScopeApp                     // clients of the app socket: ScopeUse and locks; no token has this scope
	ScopeLocal                   // clients of the unix socket; no token has this scope
)

var scopeNames = [...]string{"none", "read", "use", "limits", "admin", "app", "local"}

// String returns the name of the scope, as written in the api-token option.
func (s Scope) String() string {
	if s < 0 || int(s) >= len(scopeNames) {
		return fmt.Sprintf("Scope(%d)", int(s))
	}
	return scopeNames[s]
}

// Permits reports whether s includes required. Nothing includes the zero Scope, so a route that declares no scope is
// denied to every client.
func (s Scope) Permits(required Scope) bool {
	return required > 0 && s >= required && (s != ScopeApp || required <= ScopeUse || required == ScopeApp)
}

// Authorize returns an error unless s includes required. what names the operation.
func (s Scope) Authorize(required Scope, what string) error {
	switch {
	case s.Permits(required):
		return nil
	case s <= 0:
		return &api.Error{Kind: api.Unauthorized, Message: "missing or invalid token: send the header Authorization: Bearer TOKEN"}
	case s == ScopeApp:
		return &api.Error{Kind: api.Forbidden, Message: what + " is not available on the app socket"}
	case required == ScopeLocal, required == ScopeApp:
		return &api.Error{Kind: api.Forbidden, Message: what + " is available only on the node's unix socket"}
	}
	return &api.Error{Kind: api.Forbidden, Message: fmt.Sprintf("%s requires the scope %s, but the token has the scope %s", what, required, s)}
}
