// Package httpmsg has helpers for building HTTP/1.x request lines and headers from untrusted input.
package httpmsg

import (
	"fmt"
	"net/http"
	"net/textproto"
	"strings"
)

// HopByHop lists the headers that apply to a single connection and must not be forwarded (RFC 9110, section 7.6.1).
var HopByHop = []string{"Connection", "Keep-Alive", "Proxy-Connection", "Te", "Trailer", "Transfer-Encoding", "Upgrade"}

// ConnectionClose is the value of the header "Connection: close". It is shared and must not be modified.
var ConnectionClose = []string{"close"}

// DropHopByHop removes the hop-by-hop headers, including any that the Connection header lists.
func DropHopByHop(header http.Header) {
	for _, line := range header["Connection"] {
		for name := range strings.SplitSeq(line, ",") {
			delete(header, textproto.CanonicalMIMEHeaderKey(strings.TrimSpace(name)))
		}
	}
	for _, name := range HopByHop {
		delete(header, name)
	}
}

// HeaderName returns the HTTP header name for a CGI variable, such as X-A for HTTP_X_A. It returns false if the
// variable is not a valid header.
func HeaderName(variable string) (string, bool) {
	name, ok := strings.CutPrefix(variable, "HTTP_")
	switch {
	case variable == "CONTENT_TYPE", variable == "CONTENT_LENGTH":
		name = variable
	case !ok, name == "":
		return "", false
	}

	field := make([]byte, 0, 64)
	startsWord := true
	for _, c := range []byte(name) {
		switch lower := c | 0x20; {
		case c == '_', c == '-':
			c = '-'
		case c >= '0' && c <= '9':
		case lower < 'a' || lower > 'z':
			return "", false
		case startsWord:
			c &^= 0x20
		default:
			c = lower
		}

		field = append(field, c)
		startsWord = c == '-'
	}
	return string(field), true
}

// SanitizeValue replaces control characters in a header value with spaces, to prevent header injection. Tabs are kept,
// because header values may contain them.
func SanitizeValue(value string) string {
	if strings.IndexFunc(value, IsControl) < 0 {
		return value
	}
	return strings.Map(func(c rune) rune {
		if IsControl(c) {
			return ' '
		}
		return c
	}, value)
}

// IsControl reports whether c is an ASCII control character other than tab.
func IsControl(c rune) bool { return (c < ' ' && c != '\t') || c == 0x7f }

// EscapeTarget percent-encodes spaces and control characters, so that a request target cannot break the request line.
// An empty target becomes "/".
func EscapeTarget(target string) string {
	if target == "" {
		return "/"
	}
	if strings.IndexFunc(target, func(c rune) bool { return c <= ' ' || c == 0x7f }) < 0 {
		return target
	}

	var b strings.Builder
	for _, c := range []byte(target) {
		if c <= ' ' || c == 0x7f {
			fmt.Fprintf(&b, "%%%02X", c)
		} else {
			b.WriteByte(c)
		}
	}
	return b.String()
}

// AppendHeader appends a header line to b, with the value sanitized.
func AppendHeader(b []byte, name, value string) []byte {
	b = append(b, name...)
	b = append(b, ": "...)
	b = append(b, SanitizeValue(value)...)
	return append(b, "\r\n"...)
}
