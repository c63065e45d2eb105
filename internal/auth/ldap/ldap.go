// Package ldap verifies passwords against an LDAP directory. It implements the ldapauth: and ldapauth-next: actions.
//
// A login takes two operations, as in uWSGI's plugins/ldap. A search finds the one entry whose attribute equals the
// user name, and a bind as that entry verifies the password. Each action has a small pool of connection pairs, which
// are opened on demand and reused, and a list of servers. A server that fails is skipped briefly and then retried.
// Referrals are never followed, so passwords are sent only to the listed servers.
package ldap

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	goldap "github.com/go-ldap/ldap/v3"

	"github.com/cohortd/cohort/internal/auth"
	"github.com/cohortd/cohort/router"
)

// Registry returns the ldapauth and ldapauth-next actions.
func Registry(s *auth.Stack) router.Registry {
	return s.Registry(map[string]auth.BackendFactory{"ldapauth": New})
}

// ldapBackend is the auth.Authenticator of one ldapauth rule. It is safe for concurrent use.
type ldapBackend struct {
	auth.BackendOptions
	realm string
	pool  *connPool

	base       string // base DN for user searches
	scope      int
	filter     string // additional filter that the user's entry must match
	attr       string // attribute that holds the user name
	ignoreCase bool   // match the user name case-insensitively
	asDN       bool   // set REMOTE_USER to the entry's DN

	groups groupConfig
}

func (b *ldapBackend) Scheme() string    { return "Basic" }
func (b *ldapBackend) Challenge() string { return auth.BasicChallenge(b.realm) }

// Close closes idle connections. Connections that are in use are closed when their logins finish.
func (b *ldapBackend) Close() error {
	b.pool.close()
	return nil
}

// Servers returns the health of each server in url=.
func (b *ldapBackend) Servers() (all []*auth.ServerHealth) {
	for _, s := range b.pool.servers {
		all = append(all, s.health)
	}
	return all
}

// Probe checks that a server is reachable by reading its root DSE as the service account.
func (b *ldapBackend) Probe(ctx context.Context) error {
	return b.pool.withConns(ctx, func(p *connPair) error {
		root := goldap.NewSearchRequest("", goldap.ScopeBaseObject, goldap.NeverDerefAliases, 1, seconds(serverTimeout), false,
			"(objectClass=*)", []string{"1.1"}, nil)
		_, err := p.search.Search(root)
		if err != nil && !isServerFailure(err) {
			return nil // an LDAP error result still proves that the server is up
		}
		return err
	})
}

// Authenticate implements auth.Authenticator. It returns Unavailable if no server responds, or if the directory refuses
// an operation for a reason other than invalid user credentials.
func (b *ldapBackend) Authenticate(ctx context.Context, c auth.Credentials) (res auth.Result) {
	switch {
	case c.User == "" || c.Password == "": // a bind with an empty password succeeds unauthenticated (RFC 4513, section 5.1.2)
		return auth.Result{Reason: "user name or password is empty"}
	case !utf8.ValidString(c.User+c.Password) || strings.ContainsFunc(c.User+c.Password, unicode.IsControl):
		return auth.Result{Reason: "user name or password is invalid UTF-8 or contains a control character"}
	}

	err := b.pool.withConns(ctx, func(p *connPair) (err error) {
		res, err = b.authenticateOn(p, c)
		return err
	})
	if err != nil {
		return auth.Result{Outcome: auth.Unavailable, Reason: err.Error()}
	}
	return res
}

// rejectionError reports that the directory definitively rejected a login.
type rejectionError struct {
	reason     string
	userExists bool // the user's entry was found
}

func (r rejectionError) Error() string { return r.reason }

// authenticateOn performs a login on one connection pair. It returns an error only if another server should be tried.
func (b *ldapBackend) authenticateOn(p *connPair, c auth.Credentials) (auth.Result, error) {
	res, err := b.searchAndBind(p, c)
	var rejection rejectionError
	switch {
	case err == nil:
		return res, nil
	case errors.As(err, &rejection):
		return auth.Result{Reason: rejection.reason, UserExists: rejection.userExists}, nil
	case isServerFailure(err):
		return auth.Result{}, err
	}
	return auth.Result{Outcome: auth.Unavailable, Reason: err.Error()}, nil
}

// isServerFailure reports whether err indicates a network failure or an unavailable server, as opposed to a regular
// LDAP result.
func isServerFailure(err error) bool {
	var e *goldap.Error
	if !errors.As(err, &e) {
		return true
	}
	switch e.ResultCode {
	case goldap.LDAPResultBusy, goldap.LDAPResultUnavailable:
		return true
	}
	return e.ResultCode >= goldap.ErrorNetwork // go-ldap uses codes from ErrorNetwork upward for client-side errors
}

func (b *ldapBackend) searchAndBind(p *connPair, c auth.Credentials) (res auth.Result, err error) {
	e, name, err := b.findUser(p.search, c.User)
	if err != nil {
		return res, err
	}

	if err := verifyPassword(p.user, e.DN, c.Password); err != nil {
		return res, err
	}

	memberOf, err := b.groups.lookup(p.search, e, name)
	if err != nil {
		return res, err
	}

	res = auth.Result{Outcome: auth.Accept, User: name, Groups: groupNames(memberOf)}
	if b.asDN {
		res.User = e.DN
	}

	if !b.groups.allows(memberOf) {
		res.Outcome = auth.Forbidden
		res.Reason = "user is in none of the required groups: " + strings.Join(b.groups.required, ", ")
	}
	return res, nil
}

// findUser returns the single entry that matches the user name, and the name as the directory spells it.
func (b *ldapBackend) findUser(c *searchConn, username string) (e *goldap.Entry, name string, err error) {
	attributes := []string{b.attr}
	if b.groups.base == "" && b.groups.attr != "" {
		attributes = append(attributes, b.groups.attr)
	}

	found, err := c.Search(goldap.NewSearchRequest(b.base, b.scope, goldap.NeverDerefAliases, 2, seconds(serverTimeout), false,
		b.userFilter(username), attributes, nil))
	switch {
	case goldap.IsErrorWithCode(err, goldap.LDAPResultSizeLimitExceeded):
		return nil, "", rejectionError{reason: "multiple LDAP entries match the user name"}
	case err != nil:
		return nil, "", fmt.Errorf("search below %s: %w", b.base, err)
	case len(found.Entries) == 0:
		return nil, "", rejectionError{reason: "no LDAP entry matches the user name"}
	case len(found.Entries) > 1:
		return nil, "", rejectionError{reason: "multiple LDAP entries match the user name"}
	}

	e = found.Entries[0]
	name, ok := b.canonicalName(e, username)
	switch {
	case !ok:
		return nil, "", rejectionError{reason: "LDAP attribute " + b.attr + " does not exactly match the user name"}
	case e.DN == "": // a bind with an empty DN may succeed with any password
		return nil, "", rejectionError{reason: "LDAP entry has an empty DN"}
	case b.asDN && strings.ContainsFunc(e.DN, unicode.IsControl):
		return nil, "", rejectionError{reason: "DN of the LDAP entry contains a control character"}
	}
	return e, name, nil
}

// userFilter returns the search filter for a user name, which it escapes to prevent injection (RFC 4515, section 3).
func (b *ldapBackend) userFilter(username string) string {
	return "(&(" + b.attr + "=" + goldap.EscapeFilter(username) + ")" + b.filter + ")"
}

// canonicalName returns the entry's attribute value that equals the user name. Directories match names loosely, so
// without this check one user could log in under several spellings.
func (b *ldapBackend) canonicalName(e *goldap.Entry, username string) (string, bool) {
	values := e.GetEqualFoldAttributeValues(b.attr)
	if slices.Contains(values, username) {
		return username, true
	}
	for _, value := range values {
		if b.ignoreCase && strings.EqualFold(value, username) {
			return value, true
		}
	}
	return "", false
}

// verifyPassword binds as dn and converts the result codes that mean a failed login (RFC 4511, section 4.1.9 and
// appendix A) to a rejectionError.
func verifyPassword(c *bindConn, dn, password string) error {
	err := c.bind(dn, password)
	if goldap.IsErrorAnyOf(err,
		goldap.LDAPResultInvalidCredentials,
		goldap.LDAPResultInappropriateAuthentication, // the entry has no password
		goldap.LDAPResultInsufficientAccessRights,
		goldap.LDAPResultConstraintViolation, // account locked or expired
		goldap.LDAPResultUnwillingToPerform,  // the same, on other server products
		goldap.LDAPResultNoSuchObject) {
		return rejectionError{"LDAP bind rejected: " + err.Error(), true}
	}
	if err != nil {
		return fmt.Errorf("bind as %s: %w", dn, err)
	}
	return nil
}
