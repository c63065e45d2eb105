// Package ldap asks a directory whether a password is right: the actions ldapauth: and ldapauth-next:.
//
// A login is two questions (uWSGI: plugins/ldap). A search finds the one entry whose attribute is the name that
// was typed; a bind as this entry, with the password, says whether it is its user. Each action has a few pairs of
// connections for them, made when they are needed and used again, and a list of servers: one that fails is left
// out for a moment, and asked again. Referrals are never followed, so passwords go to listed servers only.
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

// Menu is what rules can name.
func Menu(s *auth.Stack) router.Menu { return s.Menu(map[string]auth.Build{"ldapauth": New}) }

// ldapBackend is one such action. It is safe for many logins at once.
type ldapBackend struct {
	auth.Common
	realm string
	pool  *connPool

	base       string // below this entry
	scope      int
	filter     string // all of these filters hold, too
	attr       string // holds the name that is typed
	ignoreCase bool   // however its letters are cased
	asDN       bool   // REMOTE_USER is the entry's DN

	groups groupConfig
}

func (d *ldapBackend) Scheme() string    { return "Basic" }
func (d *ldapBackend) Challenge() string { return auth.BasicChallenge(d.realm) }

// Close closes the connections that wait for a login, and those of logins under way when these end.
func (d *ldapBackend) Close() error {
	d.pool.close()
	return nil
}

// Servers are those of url=.
func (d *ldapBackend) Servers() (all []*auth.ServerHealth) {
	for _, s := range d.pool.servers {
		all = append(all, s.health)
	}
	return all
}

// Probe reads the root entry of the first server that answers, as the action's own account.
func (d *ldapBackend) Probe(ctx context.Context) error {
	return d.pool.withConns(ctx, func(p *connPair) error {
		root := goldap.NewSearchRequest("", goldap.ScopeBaseObject, goldap.NeverDerefAliases, 1, seconds(serverTimeout), false, "(objectClass=*)", []string{"1.1"}, nil)
		_, err := p.search.Search(root)
		if err != nil && !isServerFailure(err) {
			return nil // it answers: that is all that is asked
		}
		return err
	})
}

// Authenticate is Unavailable when no server could tell, or the directory will not be asked in this way.
func (d *ldapBackend) Authenticate(ctx context.Context, c auth.Credentials) (res auth.Result) {
	switch {
	case c.User == "" || c.Password == "": // a bind without a password succeeds for everybody: RFC 4513, 5.1.2
		return auth.Result{Reason: "an empty user or password"}
	case !utf8.ValidString(c.User+c.Password) || strings.ContainsFunc(c.User+c.Password, unicode.IsControl):
		return auth.Result{Reason: "the user or the password is no UTF-8, or has a control character in it"}
	}
	err := d.pool.withConns(ctx, func(p *connPair) (err error) {
		res, err = d.authenticateOn(p, c)
		return err
	})
	if err != nil {
		return auth.Result{Outcome: auth.Unavailable, Reason: err.Error()}
	}
	return res
}

// rejectionError is a login that the directory has judged.
type rejectionError struct {
	reason     string
	userExists bool // there is such a user
}

func (r rejectionError) Error() string { return r.reason }

// authenticateOn gives an error only when another server may know better.
func (d *ldapBackend) authenticateOn(p *connPair, c auth.Credentials) (auth.Result, error) {
	res, err := d.searchAndBind(p, c)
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

// isServerFailure says whether err is about a server, or the way to it. Other errors are answers of the directory.
func isServerFailure(err error) bool {
	var e *goldap.Error
	if !errors.As(err, &e) {
		return true
	}
	switch e.ResultCode {
	case goldap.LDAPResultBusy, goldap.LDAPResultUnavailable:
		return true
	}
	return e.ResultCode >= goldap.ErrorNetwork // from there on they are the client's
}

func (d *ldapBackend) searchAndBind(p *connPair, c auth.Credentials) (res auth.Result, err error) {
	e, name, err := d.findUser(p.search, c.User)
	if err != nil {
		return res, err
	}
	if err := verifyPassword(p.user, e.DN, c.Password); err != nil {
		return res, err
	}
	memberOf, err := d.groups.lookup(p.search, e, name)
	if err != nil {
		return res, err
	}
	res = auth.Result{Outcome: auth.Accept, User: name, Groups: groupNames(memberOf)}
	if d.asDN {
		res.User = e.DN
	}
	if !d.groups.allows(memberOf) {
		res.Outcome, res.Reason = auth.Forbidden, "in none of the groups "+strings.Join(d.groups.required, ", ")
	}
	return res, nil
}

// findUser gives the one entry that has the name, and how it spells it.
func (d *ldapBackend) findUser(c *searchConn, username string) (e *goldap.Entry, name string, err error) {
	attributes := []string{d.attr}
	if d.groups.base == "" && d.groups.attr != "" {
		attributes = append(attributes, d.groups.attr)
	}
	found, err := c.Search(goldap.NewSearchRequest(d.base, d.scope, goldap.NeverDerefAliases, 2, seconds(serverTimeout), false, d.userFilter(username), attributes, nil))
	switch {
	case goldap.IsErrorWithCode(err, goldap.LDAPResultSizeLimitExceeded):
		return nil, "", rejectionError{reason: "more than one entry has this name"}
	case err != nil:
		return nil, "", fmt.Errorf("search below %s: %w", d.base, err)
	case len(found.Entries) == 0:
		return nil, "", rejectionError{reason: "no entry has this name"}
	case len(found.Entries) > 1:
		return nil, "", rejectionError{reason: "more than one entry has this name"}
	}
	e = found.Entries[0]
	name, ok := d.canonicalName(e, username)
	switch {
	case !ok:
		return nil, "", rejectionError{reason: "the entry's " + d.attr + " is not what was typed"}
	case e.DN == "": // a bind without a name may succeed whatever the password
		return nil, "", rejectionError{reason: "the entry has no name to log in by"}
	case d.asDN && strings.ContainsFunc(e.DN, unicode.IsControl):
		return nil, "", rejectionError{reason: "the entry's DN has a control character in it"}
	}
	return e, name, nil
}

// userFilter asks for entries with the name: of what was typed nothing is part of the filter itself (RFC 4515, 3).
func (d *ldapBackend) userFilter(username string) string {
	return "(&(" + d.attr + "=" + goldap.EscapeFilter(username) + ")" + d.filter + ")"
}

// canonicalName is the value of attr that was typed, as the directory spells it. A directory finds an entry by more
// than its exact name: whoever logs in is one user, and not one for each way to write it.
func (d *ldapBackend) canonicalName(e *goldap.Entry, username string) (string, bool) {
	values := e.GetEqualFoldAttributeValues(d.attr)
	if slices.Contains(values, username) {
		return username, true
	}
	for _, value := range values {
		if d.ignoreCase && strings.EqualFold(value, username) {
			return value, true
		}
	}
	return "", false
}

// verifyPassword asks for the password to be judged. Result codes: RFC 4511, 4.1.9 and appendix A.
func verifyPassword(c *bindConn, dn, password string) error {
	err := c.bind(dn, password)
	if goldap.IsErrorAnyOf(err,
		goldap.LDAPResultInvalidCredentials,
		goldap.LDAPResultInappropriateAuthentication, // the entry has no password
		goldap.LDAPResultInsufficientAccessRights,
		goldap.LDAPResultConstraintViolation, // locked, or expired
		goldap.LDAPResultUnwillingToPerform,  // the same, of other servers
		goldap.LDAPResultNoSuchObject) {
		return rejectionError{"the password is refused: " + err.Error(), true}
	}
	if err != nil {
		return fmt.Errorf("bind as %s: %w", dn, err)
	}
	return nil
}
