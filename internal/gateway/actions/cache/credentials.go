package cache

import (
	"net/netip"
	"regexp"
	"slices"
	"strings"

	"github.com/cohortd/cohort/router"
	"github.com/cohortd/cohort/router/hostheader"
)

// credentialVars are the variables that identify a client in every configuration.
var credentialVars = []string{"REMOTE_USER", "HTTP_COOKIE", "HTTP_AUTHORIZATION", "HTTPS_DN"}

// publicHeaders are the headers that identify no user, although a limit may count by them. Every request has a User-Agent, so
// as a credential it would disable the cache.
var publicHeaders = []string{"HTTP_HOST", "HTTP_X_FORWARDED_HOST", "HTTP_X_FORWARDED_FOR", "HTTP_X_REAL_IP", "HTTP_FORWARDED", "HTTP_USER_AGENT"}

// headerVariable matches a variable that reads a request header, also as the argument of a function.
var headerVariable = regexp.MustCompile(`\$\{(?:\w+\[)?(HTTP_\w+)`)

// credentials are the variables that identify a client.
type credentials struct {
	headers []string // in addition to credentialVars
}

// newCredentials returns the credentials of a configuration whose rate limits have the given keys. A header by which a limit
// tells clients apart, such as X-Api-Key, is likely to select the response too.
func newCredentials(limitKeys []string) credentials {
	var c credentials
	for _, key := range limitKeys {
		for _, match := range headerVariable.FindAllStringSubmatch(key, -1) {
			if name := match[1]; !slices.Contains(slices.Concat(credentialVars, publicHeaders, c.headers), name) {
				c.headers = append(c.headers, name)
			}
		}
	}
	return c
}

// inKey reports whether the source of a key reads a credential, or a part of one.
func (c credentials) inKey(source string) bool {
	return mentionsAny(source, credentialVars...) || mentionsAny(source, c.headers...) || strings.Contains(source, "${cookie[")
}

// of returns the names of the credentials that a request has.
func (c credentials) of(r *router.Request) (names []string) {
	for _, name := range credentialVars {
		if value, _ := r.Var(name); value != "" {
			names = append(names, name)
		}
	}

	for _, name := range c.headers {
		if value, _ := r.Var(name); value != "" && !isAddressOrHost(r, value) {
			names = append(names, name)
		}
	}
	return names
}

// isAddressOrHost reports whether the value of a header is an IP address or the request's Host. Each CDN has its own names for
// these headers, such as CF-Connecting-IP.
func isAddressOrHost(r *router.Request, value string) bool {
	first, _, _ := strings.Cut(value, ",")
	_, addrErr := netip.ParseAddr(first)
	_, portErr := netip.ParseAddrPort(first)
	host, _ := r.Var("HTTP_HOST")
	return addrErr == nil || portErr == nil || hostheader.Canonical(value) == hostheader.Canonical(host)
}
