package router

import (
	"net/http"
	"strings"
	"unicode"
	"unicode/utf8"

	"golang.org/x/net/http/httpguts"

	"github.com/cohortd/cohort/router/hostheader"
)

// normalizeRequest rewrites the header values of req to the form in which an application would read them, so that
// rules, limits and upstreams all see the same text. It reports whether req has a valid method and Host, and can be
// written as an HTTP/1 request.
//
// net/http does most of this for HTTP/1, but not for HTTP/2, for a request that forward-auth reconstructs, or for one
// that a Go program passes to the router.
func normalizeRequest(req *http.Request) (valid bool) {
	valid = isMethod(req.Method) && hostheader.Valid(req.Host) &&
		!strings.ContainsFunc(req.RequestURI, func(c rune) bool { return c <= ' ' || c == 0x7f })
	for name, lines := range req.Header {
		valid = valid && isToken(name)
		for i, line := range lines {
			valid = valid && httpguts.ValidHeaderFieldValue(line)
			value := trimPadding(line)
			if isAuthorization(name) {
				value = normalizeAuthorization(value)
			}
			if value != line {
				lines[i] = value
			}
		}
	}
	return valid
}

// isMethod reports whether method is a token without lowercase letters. Rules compare it exactly, but Flask and Django
// convert it to uppercase, so "put" would bypass a rule for PUT.
func isMethod(method string) bool { return isToken(method) && method == strings.ToUpper(method) }

// isPadding reports whether servers or applications strip c from the ends of a header value. Python decodes headers as Latin-1, in
// which 0x85 and 0xa0 are white space.
func isPadding(c byte) bool { return c == ' ' || c == '\t' || c == 0x85 || c == 0xa0 }

// trimPadding removes the padding around a header value, including the Unicode white space that an application strips
// if it decodes the value as UTF-8. It keeps a byte that is part of another UTF-8 character.
func trimPadding(value string) string {
	for value != "" {
		first, firstSize := utf8.DecodeRuneInString(value)
		last, lastSize := utf8.DecodeLastRuneInString(value)
		switch {
		case isPadding(value[0]) || (firstSize > 1 && unicode.IsSpace(first)):
			value = value[firstSize:]
		case (lastSize == 1 && isPadding(value[len(value)-1])) || (lastSize > 1 && unicode.IsSpace(last)):
			value = value[:len(value)-lastSize]
		default:
			return value
		}
	}
	return value
}

func isAuthorization(field string) bool {
	return field == "Authorization" || field == "Proxy-Authorization"
}

// normalizeAuthorization leaves one space between the scheme and the credentials of a trimmed header value, and gives
// Basic and Bearer their registered spelling. Other schemes keep their case, because an application may compare them
// exactly.
func normalizeAuthorization(value string) string {
	end := 0
	for end < len(value) && httpguts.IsTokenRune(rune(value[end])) {
		end++
	}

	if end == len(value) || !isPadding(value[end]) {
		return value // a key without a scheme
	}

	scheme := value[:end]
	credentials := trimPadding(value[end:])
	for _, registered := range [...]string{"Basic", "Bearer"} {
		if strings.EqualFold(scheme, registered) {
			scheme = registered
		}
	}

	if scheme == value[:end] && value[end] == ' ' && len(credentials) == len(value)-end-1 {
		return value // avoids an allocation
	}
	return scheme + " " + credentials
}
