// Package hostheader parses the Host header and the :authority of HTTP/2.
//
// Servers disagree on which site a malformed value names: nginx reads "a:1:2" as "a". The grammar here is narrower than
// that of RFC 3986, so that an access check and the upstream behind it see the same name.
package hostheader

import (
	"net/netip"
	"strconv"
	"strings"
)

// Parse returns the host in lower case, without its port, final dot or brackets. ok is false unless value is a name or an
// IP literal, with an optional port of at most 65535. An empty value is valid, because health probes omit the header.
func Parse(value string) (host string, ok bool) {
	if value == "" {
		return "", true
	}

	host = value
	if colon := strings.LastIndexByte(value, ':'); colon > strings.LastIndexByte(value, ']') {
		if _, err := strconv.ParseUint(value[colon+1:], 10, 16); err != nil {
			return "", false
		}
		host = value[:colon]
	}

	if strings.HasPrefix(host, "[") && strings.HasSuffix(host, "]") {
		host = host[1 : len(host)-1]
		addr, err := netip.ParseAddr(host)
		if err != nil || !addr.Is6() || addr.Zone() != "" {
			return "", false
		}
		return strings.ToLower(host), true
	}

	host = strings.TrimSuffix(host, ".")
	for label := range strings.SplitSeq(host, ".") {
		if label == "" || strings.ContainsFunc(label, isInvalidInLabel) {
			return "", false
		}
	}
	return strings.ToLower(host), true
}

// Canonical is like [Parse], but keeps the brackets of an IPv6 literal, so that the result is a valid Host. It returns an
// invalid value unchanged.
func Canonical(value string) string {
	host, ok := Parse(value)
	switch {
	case !ok:
		return value
	case strings.HasPrefix(value, "["):
		return "[" + host + "]"
	}
	return host
}

// Valid reports whether [Parse] accepts value.
func Valid(value string) bool {
	_, ok := Parse(value)
	return ok
}

func isInvalidInLabel(c rune) bool {
	return (c < 'a' || c > 'z') && (c < 'A' || c > 'Z') && (c < '0' || c > '9') && c != '-' && c != '_'
}
