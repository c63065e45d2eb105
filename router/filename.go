package router

import (
	"fmt"
	"strings"
)

// ParsePathTemplate parses a template for a file name and returns a function that expands it for a request. The
// function prevents path traversal: it returns a 404 [StatusError] if the result contains NUL, or a ".." segment when
// the template itself has none. An empty result is also an error. Relative names are resolved with
// [Request.ResolvePath].
func (s *RuleScope) ParsePathTemplate(text string) func(r *Request) (string, error) {
	t, allowDotDot := s.ParseTemplate(text), hasDotDot(text)
	return func(r *Request) (string, error) {
		name := t.Expand(r)
		switch {
		case name == "":
			return "", fmt.Errorf("file name is empty")
		case strings.IndexByte(name, 0) >= 0, !allowDotDot && hasDotDot(name):
			return "", &StatusError{Status: 404, Err: fmt.Errorf("security: rejected path traversal in file name %q", name)}
		}
		return r.ResolvePath(name), nil
	}
}

func hasDotDot(path string) bool {
	if !strings.Contains(path, "..") {
		return false
	}
	for part := range strings.SplitSeq(path, "/") {
		if part == ".." {
			return true
		}
	}
	return false
}

// OriginalPath returns PATH_INFO as it was before any rule changed it. Static files are looked up by this path.
func (r *Request) OriginalPath() string { return r.pathInfo() }
