package router

import (
	"errors"
	"regexp"
	"strings"
)

// redirect returns the builder of an action that redirects the client with the given status and body.
func redirect(status int, body string) ActionBuilder {
	return func(args string, s *RuleScope) (Action, error) {
		if args == "" {
			return nil, errors.New("missing URL")
		}

		url := s.parseMaskedTemplate(args)
		startsWithHost := strings.HasPrefix(args, "//")
		groupsArePath := s.rule.readsTarget()
		return func(r *Request) Verdict {
			to := url.expandLocation(r, groupsArePath)
			if !startsWithHost {
				to = mergeLeadingSlashes(to)
			}

			r.StartResponse(status, "")
			r.Header().Set("Location", to)
			r.WriteString(body) // a write error means that the client disconnected
			return Break
		}, nil
	}
}

// readsTarget reports whether the rule tests the path or the request target.
func (r Rule) readsTarget() bool {
	if r.Kind == KindMatch {
		return r.Subject == "" || r.Subject == "uri"
	}
	return strings.Contains(r.Test, "PATH_INFO") || strings.Contains(r.Test, "REQUEST_URI")
}

// expandLocation is like expandURL, but inserts a slash between a complete host and text from the request's path.
// Otherwise https://a.test$1 would lead to another site if $1 is .evil.test or @evil.test.
func (t Template) expandLocation(r *Request, groupsArePath bool) string {
	for i := 1; i < len(t.segments); i++ {
		segment := &t.segments[i]
		isPath := segment.isURLPath() || (segment.group > 0 && groupsArePath)
		if !isPath {
			continue
		}

		origin := Template{t.segments[:i]}.expandURL(r, urlPath)
		parts := originPattern.FindStringSubmatch(origin)
		if parts == nil {
			continue
		}

		// A literal without a dot or a port only begins the host, as in https://shard$1.a.test.
		if isComplete := t.segments[i-1].get != nil || strings.ContainsAny(parts[1], ".:"); !isComplete {
			continue
		}

		rest := Template{t.segments[i:]}.expandURL(r, urlPath)
		if rest == "" || strings.ContainsAny(rest[:1], "/?#") {
			return origin + rest
		}
		return origin + "/" + rest
	}
	return t.expandURL(r, urlPath)
}

// originPattern matches a URL that ends with its host or port, and captures both.
var originPattern = regexp.MustCompile(`^(?:[[:alpha:]]+:)?//([^/?#]*[[:alnum:]\]])$`)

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
