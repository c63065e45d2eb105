// Package auth asks clients who they are: the actions basicauth: and basicauth-next:, and what all back ends
// of authentication share.
//
// A back end is an Authenticator. Stack.Action makes of it the rule that reads the Authorization header, asks,
// and answers or lets the request go on with REMOTE_USER. On the way stand, in this order: the parser, the
// throttle, the memory of earlier answers, the gate, the deadline, and what catches a panic. Whatever fails
// lets nobody in.
package auth

import (
	"context"
	"strings"
	"time"

	"github.com/cohortd/cohort/router"
)

// Outcome is what a back end came to.
type Outcome uint8

const (
	Reject      Outcome = iota // these are no good credentials: 401, or the next rule
	Accept                     // they are
	Unavailable                // it cannot tell: the client is answered 503 and may try again
	Forbidden                  // they are good, but this user may not come in here: 403
	Continue                   // they are a beginning: 401 with Answer, to which the client has one of its own

	throttled // nobody was asked: there were too many failures; 429, and no back end says it
)

func (o Outcome) String() string {
	return [...]string{"rejected", "accepted", "unavailable", "forbidden", "continued", "throttled"}[o]
}

// Credentials are what a client presented.
type Credentials struct {
	User, Password string // of the scheme Basic; neither is empty nor has control bytes in it
	Token          []byte // of any other scheme
	Remote         string // the client's address, as REMOTE_ADDR
	Conn           string // ADDRESS:PORT of the other end: the same for all requests of a connection; "" on unix sockets
	Secure         bool   // nobody between could read them: they came by TLS, or from this machine
}

// Result is what a back end says of credentials.
type Result struct {
	Outcome         Outcome
	User            string            // for REMOTE_USER: as the back end spells it
	Groups          []string          // for REMOTE_GROUPS, joined by commas
	Vars            map[string]string // further variables of a request that is let in
	WWWAuthenticate string            // WWW-Authenticate of a request that is let in, or of Continue; "" sends none
	Reason          string            // for the log only; never with a password in it
	UserExists      bool              // of a Reject: there is such a user, and this is not the password
	Until           time.Time         // an Accept is remembered no longer than this; zero: as long as the action says

	source     resultSource     // of the stack
	throttle   throttleDecision // of throttled
	unchecked  bool             // of a Reject: nobody looked at the credentials
	overloaded bool             // of an Unavailable: there are too many logins, and the back end may be well
}

// resultSource is where a Result comes from.
type resultSource uint8

const (
	fromBackend resultSource = iota
	fromCache
	fromStaleCache // from memory, since the back end could not tell
)

// Authenticator is a back end: a file, a directory, a ticket service. It serves many requests at once. It may
// embed a Common, which tells how it wants to be asked, and it may have two more methods:
//
//	Probe(ctx context.Context) error // is its server there?
//	Close() error                    // it is asked no more
type Authenticator interface {
	// Scheme is what the Authorization header begins with: Basic or Negotiate.
	Scheme() string
	// Challenge is the WWW-Authenticate of a 401.
	Challenge() string
	// Authenticate judges credentials. It ends with ctx, and then says Unavailable. The ctx is not the
	// request's: several clients with the same credentials may wait for one answer.
	Authenticate(ctx context.Context, c Credentials) Result
}

// Build makes a back end of the arguments of a rule. It reports what is wrong with them; Keys and ParseBackendOptions
// read those that are KEY=VALUE.
type Build func(args string, s *router.Scope) (Authenticator, error)

// BasicChallenge is the WWW-Authenticate of a back end with the scheme Basic. The realm is a quoted-string (RFC 9110, 5.6.4).
func BasicChallenge(realm string) string {
	return `Basic realm="` + strings.NewReplacer(`\`, `\\`, `"`, `\"`).Replace(realm) + `"`
}
