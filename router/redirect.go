package router

import (
	"errors"
	"net/http"
	"regexp"
	"slices"
	"strings"
)

// redirect returns the builder of an action that redirects the client with the given status and body.
func redirect(status int, body string) ActionBuilder {
	return func(args string, s *RuleScope) (Action, error) {
		if args == "" {
			return nil, errors.New("missing URL")
		}

		template := s.parseMaskedTemplate(args)
		return func(r *Request) Verdict {
			url := template.inlineCopies(r)
			to, err := url.expandLocation(r)
			if err != nil {
				return r.Fail(&StatusError{Status: http.StatusBadRequest, Err: err})
			}
			if !url.startsWithHost(r) {
				to = mergeLeadingSlashes(to)
			}

			r.StartResponse(status, "")
			r.Header().Set("Location", to)
			r.WriteString(body) // a write error means that the client disconnected
			return Break
		}, nil
	}
}

// expandLocation is like expandURL, but client text can be part of the host only where the rule makes room for it. See
// [beginsPath]. It returns an error if such text would end the host early, or turn the text before it into a user name.
func (t Template) expandLocation(r *Request) (string, error) {
	for i := 1; i < len(t.segments); i++ {
		if !t.segments[i].isClientText(r) {
			continue
		}

		origin := Template{t.segments[:i]}.expandURL(r, urlPath)
		text := Template{t.segments[i : i+1]}.expandURL(r, urlPath)
		if text == "" || !originPattern.MatchString(origin) {
			continue
		}

		next := Template{t.segments[i:]}.firstLiteral()
		host := Template{t.segments[:i]}.trimFinalDot(r, origin)
		if beginsPath(host, text, next) {
			if !endsHost(text) {
				origin += "/"
			}
			return origin + Template{t.segments[i:]}.expandURL(r, urlPath), nil
		}

		// If the rule does not continue the host, the text may supply a path too, as in https://www.$1.
		if end := strings.IndexAny(text, "/?#"); end > 0 && endsHost(next) {
			text = text[:end]
		}
		if strings.ContainsAny(text, `@/\?#`) {
			return "", errors.New("the request supplies an invalid host for a redirect")
		}
	}
	return t.expandURL(r, urlPath), nil
}

// trimFinalDot removes a final dot from origin, the expansion of t, unless the rule has written it. The dot of
// "Host: a.test." ends a name, whereas that of https://www.$1 makes room for a label.
func (t Template) trimFinalDot(r *Request, origin string) string {
	trimmed, found := strings.CutSuffix(origin, ".")
	if !found {
		return origin
	}

	for _, segment := range slices.Backward(t.segments) {
		if segment.literal != "" {
			return origin
		}
		if segment.expand(r) != "" {
			break
		}
	}
	return trimmed
}

// originPattern matches a URL that ends inside its authority.
var originPattern = regexp.MustCompile(`^(?:[[:alpha:]]+:)?//[^/?#]*$`)

// beginsPath reports whether client text between origin and the literal next begins the path. It does unless the host is
// visibly unfinished (https://www.$1), the rule continues it (https://shard$1.a.test), or the text is a number before
// the rule's slash (http://10.0.0.1$1/). Other text before that slash could name another site, as .evil.test does.
func beginsPath(origin, text, next string) bool {
	if strings.ContainsAny(origin[len(origin)-1:], "/.-:@[") {
		return false
	}

	isNumber := strings.Trim(text, "0123456789") == ""
	if isNumber && strings.HasPrefix(next, "/") {
		return false
	}
	return endsHost(text) || endsHost(next)
}

// endsHost reports whether a host ends where text follows it.
func endsHost(text string) bool { return text == "" || strings.ContainsAny(text[:1], "/?#") }

// firstLiteral returns the text of the first literal segment, or "" if there is none.
func (t Template) firstLiteral() string {
	for _, segment := range t.segments {
		if segment.literal != "" {
			return segment.literal
		}
	}
	return ""
}

// startsWithHost reports whether the URL starts with two slashes that one literal or variable supplies, and that do not
// come from the request's path.
func (t Template) startsWithHost(r *Request) bool {
	for i := range t.segments {
		text, mask := Template{t.segments[i : i+1]}.expandMasked(r)
		if text != "" {
			isPath := t.segments[i].isTargetText(r) || slices.Contains(mask.slice(0, 2), true)
			return strings.HasPrefix(text, "//") && !isPath
		}
	}
	return false
}

// mergeLeadingSlashes reduces several slashes at the start of a URL to one, because a host would follow them. Browsers
// treat a backslash as a slash, and skip tabs and leading control characters.
func mergeLeadingSlashes(url string) string {
	rest := strings.TrimLeftFunc(url, func(c rune) bool { return c == '/' || c == '\\' || c <= ' ' })
	lead := url[:len(url)-len(rest)]
	if strings.Count(lead, "/")+strings.Count(lead, `\`) < 2 {
		return url
	}
	return "/" + rest
}
