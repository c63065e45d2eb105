package ldap

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/url"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"

	goldap "github.com/go-ldap/ldap/v3"

	"github.com/cohortd/cohort/internal/auth"
	"github.com/cohortd/cohort/router"
)

var optionKeys = []string{
	"url", "starttls", "ca", "cert", "key", "tls_min", "insecure", "insecure_skip_verify", "pool",
	"binddn", "bindpw", "bindpw_file", "keytab", "sasl",
	"basedn", "scope", "filter", "attr", "case", "user",
	"groupdn", "groupfilter", "groupattr", "group",
	"loglevel",
}

const (
	defaultPool = 8
	maxPool     = 64
	// Entries of the usual kinds of groups name their members by DN, those of posixGroup by user.
	defaultGroupFilter = "(|(member={dn})(uniqueMember={dn})(memberUid={user}))"
)

// New reads REALM,KEY=VALUE;KEY=VALUE: the arguments of uWSGI's ldapauth, and more. Nothing in them is expanded,
// and nobody is connected to yet.
func New(args string, s *router.Scope) (auth.Authenticator, error) {
	realm, rest, ok := strings.Cut(args, ",")
	switch {
	case !ok:
		return nil, errors.New("it needs REALM,url=ldaps://HOST;basedn=DN")
	case strings.ContainsFunc(realm, unicode.IsControl):
		return nil, errors.New("the realm has a control character in it")
	}
	keys, err := auth.ParseKeyValues(rest, ';', optionKeys...)
	if err != nil {
		return nil, err
	}
	if _, ok := keys["loglevel"]; ok {
		s.Notice("%s: loglevel= has no effect: what is logged of logins is the same for all kinds of them", s.Action)
	}
	d := &ldapBackend{realm: realm}
	d.Common, err = auth.ParseBackendOptions(keys)
	if err := errors.Join(err, d.parseSearchOptions(keys), d.parseGroupOptions(keys), d.parsePoolOptions(keys, s)); err != nil {
		return nil, err
	}
	return d, nil
}

// attributePattern is an attribute's name with its options, or its number: RFC 4512, 2.5.
var attributePattern = regexp.MustCompile(`^(?:[A-Za-z][A-Za-z0-9-]*|[0-9]+(?:\.[0-9]+)*)(?:;[A-Za-z0-9-]+)*$`)

func (d *ldapBackend) parseSearchOptions(keys map[string]string) error {
	d.base, d.filter, d.attr = keys["basedn"], cmp.Or(keys["filter"], "(objectClass=*)"), cmp.Or(keys["attr"], "uid")
	var errs []error
	if d.base == "" {
		errs = append(errs, errors.New("it needs basedn=, the entry below which users are searched for"))
	}
	if _, err := goldap.ParseDN(d.base); err != nil {
		errs = append(errs, fmt.Errorf("basedn=%s: %w", d.base, err))
	}
	if _, err := goldap.CompileFilter("(&" + d.filter + ")"); err != nil || !strings.HasPrefix(d.filter, "(") {
		errs = append(errs, fmt.Errorf("filter=%s: it is a filter in parentheses, such as (objectClass=person)", d.filter))
	}
	if !attributePattern.MatchString(d.attr) {
		errs = append(errs, fmt.Errorf("attr=%s: it is the name of an attribute, such as uid", d.attr))
	}
	return errors.Join(append(errs,
		parseEnumOption(keys, "scope", &d.scope, map[string]int{"": goldap.ScopeWholeSubtree, "sub": goldap.ScopeWholeSubtree, "one": goldap.ScopeSingleLevel}),
		parseEnumOption(keys, "case", &d.ignoreCase, map[string]bool{"": false, "exact": false, "fold": true}),
		parseEnumOption(keys, "user", &d.asDN, map[string]bool{"": false, "attr": false, "dn": true}),
	)...)
}

func (d *ldapBackend) parseGroupOptions(keys map[string]string) error {
	g := &d.groups
	g.base, g.filter, g.attr = keys["groupdn"], cmp.Or(keys["groupfilter"], defaultGroupFilter), keys["groupattr"]
	g.required = slices.DeleteFunc(strings.Split(keys["group"], "|"), func(name string) bool { return name == "" })
	if g.base != "" {
		g.attr = cmp.Or(g.attr, "cn")
	}
	if _, err := goldap.ParseDN(g.base); err != nil {
		return fmt.Errorf("groupdn=%s: %w", g.base, err)
	}
	for _, name := range g.required {
		if !strings.Contains(name, ",") {
			continue
		}
		dn, err := goldap.ParseDN(name)
		if err != nil {
			return fmt.Errorf("group=%s: it is the name of a group or its DN, and | stands between several: %w", name, err)
		}
		g.requiredDNs = append(g.requiredDNs, dn)
	}
	if _, err := goldap.CompileFilter(g.expandFilter("cn=a", "a")); err != nil {
		return fmt.Errorf("groupfilter=%s: it is a filter in parentheses, such as (member={dn}) or (memberUid={user})", g.filter)
	}
	switch {
	case g.attr != "" && !attributePattern.MatchString(g.attr):
		return fmt.Errorf("groupattr=%s: it is the name of an attribute, such as cn", g.attr)
	case g.base == "" && keys["groupfilter"] != "":
		return errors.New("groupfilter= needs groupdn=, the entry below which groups are searched for")
	case len(g.required) > 0 && g.attr == "":
		return errors.New("group= needs groupdn=, the entry below which groups are searched for, or groupattr=memberOf")
	}
	return nil
}

func (d *ldapBackend) parsePoolOptions(keys map[string]string, s *router.Scope) error {
	size, err := strconv.Atoi(cmp.Or(keys["pool"], strconv.Itoa(defaultPool)))
	if err != nil || size < 1 || size > maxPool {
		return fmt.Errorf("pool=%s: it is a number of pairs of connections from 1 to %d", keys["pool"], maxPool)
	}
	endpoints, err := parseEndpoints(keys, s)
	if err != nil {
		return err
	}
	a, err := parseServiceAccount(keys, endpoints, s)
	if err != nil {
		return err
	}
	d.pool = &connPool{slots: make(chan struct{}, size)}
	for _, e := range endpoints {
		failAfter := min(serverTimeout, d.Timeout) / time.Duration(2*len(endpoints))
		d.pool.servers = append(d.pool.servers, &ldapServer{endpoint: e, account: a, health: &auth.ServerHealth{Address: e.url}, failAfter: failAfter})
	}
	return nil
}

// parseEndpoints reads url= and what protects the way there.
func parseEndpoints(keys map[string]string, s *router.Scope) ([]endpoint, error) {
	var starttls, insecure, skipVerify bool
	if err := errors.Join(
		auth.ParseBoolOption(keys, "starttls", &starttls),
		auth.ParseBoolOption(keys, "insecure", &insecure),
		auth.ParseBoolOption(keys, "insecure_skip_verify", &skipVerify),
	); err != nil {
		return nil, err
	}
	secure, err := loadTLSConfig(keys)
	if err != nil {
		return nil, err
	}
	secure.InsecureSkipVerify = skipVerify
	if skipVerify {
		s.Notice("%s: insecure_skip_verify: passwords go to whoever answers in the directory's place", s.Action)
	}
	var all []endpoint
	for _, text := range strings.FieldsFunc(keys["url"], func(r rune) bool { return r == '|' || r == ' ' }) {
		e, scheme, err := parseURL(text)
		if err != nil {
			return nil, err
		}
		if e.starttls = starttls && scheme == "ldap"; e.starttls || scheme == "ldaps" {
			e.tls = secure.Clone()
			e.tls.ServerName = e.host
		}
		plaintext := e.tls == nil && e.network == "tcp" && !isLoopback(e.host)
		switch {
		case plaintext && !insecure:
			return nil, fmt.Errorf("url=%s: passwords would cross the network readable: write ldaps://, or starttls=on; or insecure=on where nobody listens", text)
		case plaintext:
			s.Notice("%s: insecure: passwords cross the network to %s readable", s.Action, e.host)
		}
		all = append(all, e)
	}
	switch {
	case len(all) == 0:
		return nil, errors.New("it needs url=ldaps://HOST, or more of them with | between")
	case starttls && !slices.ContainsFunc(all, func(e endpoint) bool { return e.starttls }):
		return nil, errors.New("starttls=on is for ldap://, and no url= begins so: leave it out")
	}
	return all, nil
}

// parseURL reads one server's address.
func parseURL(text string) (e endpoint, scheme string, err error) {
	errInvalid := fmt.Errorf("url=%s: it is ldaps://HOST, ldap://HOST or ldapi:///PATH, with a port behind HOST if need be", text)
	scheme, rest, _ := strings.Cut(text, "://")
	scheme = strings.ToLower(scheme)
	if scheme == "ldapi" {
		if !strings.HasPrefix(rest, "/") { // libldap's way: the path is the host, its slashes are %2F
			rest, _, _ = strings.Cut(rest, "/")
			rest, err = url.PathUnescape(rest)
		}
		if err != nil || len(rest) < 2 {
			return e, scheme, errInvalid
		}
		hostname, err := os.Hostname() // by which libldap, too, calls the server in logins of SASL
		return endpoint{url: text, network: "unix", address: rest, host: hostname}, scheme, err
	}
	port, ok := map[string]string{"ldap": goldap.DefaultLdapPort, "ldaps": goldap.DefaultLdapsPort}[scheme]
	u, err := url.Parse(text)
	if !ok || err != nil || u.Hostname() == "" || u.User != nil || strings.Trim(u.Path, "/") != "" || u.RawQuery != "" || u.Fragment != "" {
		return e, scheme, errInvalid
	}
	address := net.JoinHostPort(u.Hostname(), cmp.Or(u.Port(), port))
	return endpoint{url: text, network: "tcp", address: address, host: u.Hostname()}, scheme, nil
}

func isLoopback(host string) bool {
	ip := net.ParseIP(host)
	return strings.EqualFold(host, "localhost") || ip != nil && ip.IsLoopback()
}

// loadTLSConfig is how all servers of the action are checked. A certificate is checked whatever the process, its
// environment or another action says.
func loadTLSConfig(keys map[string]string) (*tls.Config, error) {
	c := &tls.Config{}
	if err := parseEnumOption(keys, "tls_min", &c.MinVersion, map[string]uint16{"": tls.VersionTLS12, "1.2": tls.VersionTLS12, "1.3": tls.VersionTLS13}); err != nil {
		return nil, err
	}
	if path := keys["ca"]; path != "" {
		text, err := os.ReadFile(path)
		if err != nil {
			return nil, fmt.Errorf("ca=: %w", err)
		}
		if c.RootCAs = x509.NewCertPool(); !c.RootCAs.AppendCertsFromPEM(text) {
			return nil, fmt.Errorf("ca=%s: there is no PEM certificate in it", path)
		}
	}
	if keys["cert"] == "" && keys["key"] == "" {
		return c, nil
	}
	cert, err := tls.LoadX509KeyPair(keys["cert"], keys["key"])
	if err != nil {
		return nil, fmt.Errorf("cert= and key=: %w", err)
	}
	c.Certificates = []tls.Certificate{cert}
	return c, nil
}

// parseEnumOption reads a key that is one of a few words into v; "" is what v is without the key.
func parseEnumOption[T any](keys map[string]string, key string, v *T, words map[string]T) error {
	value, ok := words[keys[key]]
	if !ok {
		all := slices.DeleteFunc(slices.Sorted(maps.Keys(words)), func(word string) bool { return word == "" })
		return fmt.Errorf("%s=%s: it is %s", key, keys[key], strings.Join(all, " or "))
	}
	*v = value
	return nil
}
