// Package httpmsg has helpers for building HTTP/1.x request lines and headers from untrusted input.
package httpmsg

import (
	"fmt"
	"net/http"
	"net/textproto"
	"strings"
)

// hopByHop are the headers that concern one connection only (RFC 9110, 7.6.1).
var HopByHop = []string{"Connection", "Keep-Alive", "Proxy-Connection", "Te", "Trailer", "Transfer-Encoding", "Upgrade"}

var ConnectionClose = []string{"close"}

func DropHopByHop(head http.Header) {
	for _, line := range head["Connection"] {
		for name := range strings.SplitSeq(line, ",") {
			delete(head, textproto.CanonicalMIMEHeaderKey(strings.TrimSpace(name)))
		}
	}
	for _, name := range HopByHop {
		delete(head, name)
	}
}

// headerName is the header of a variable: X-A of HTTP_X_A.
func HeaderName(variable string) (string, bool) {
	name, ok := strings.CutPrefix(variable, "HTTP_")
	switch {
	case variable == "CONTENT_TYPE", variable == "CONTENT_LENGTH":
		name = variable
	case !ok, name == "":
		return "", false
	}
	name = strings.ReplaceAll(name, "_", "-")
	for _, c := range []byte(name) {
		letter := c >= 'a' && c <= 'z' || c >= 'A' && c <= 'Z' || c >= '0' && c <= '9' || c == '-'
		if !letter {
			return "", false
		}
	}
	return textproto.CanonicalMIMEHeaderKey(strings.ToLower(name)), true
}

// oneLine keeps a value from becoming two headers. Unlike router.OneLine it leaves tabs, which values may have.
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

func IsControl(c rune) bool { return c < ' ' && c != '\t' || c == 0x7f }

// oneWord keeps a target from ending the request line.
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

func AppendHeader(b []byte, name, value string) []byte {
	b = append(b, name...)
	b = append(b, ": "...)
	b = append(b, SanitizeValue(value)...)
	return append(b, "\r\n"...)
}
