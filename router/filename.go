package router

import (
	"fmt"
	"net/http"
	"strings"
)

// ParsePathTemplate parses a template for a file name and returns a function that expands it for a request. The
// function prevents path traversal: it returns a 404 [StatusError] if the result contains NUL, or a ".." segment other
// than those written in the template. An empty result is also an error. Relative names are resolved with
// [Request.ResolvePath].
func (s *RuleScope) ParsePathTemplate(text string) func(r *Request) (string, error) {
	expand := s.parseFileTemplate(text)
	return func(r *Request) (string, error) {
		name, err := expand(r)
		switch {
		case err != nil:
			return "", err
		case name == "":
			return "", fmt.Errorf("file name is empty")
		}
		return r.ResolvePath(name), nil
	}
}

// parseFileTemplate is like ParsePathTemplate, but its function returns empty and relative names unchanged.
func (s *RuleScope) parseFileTemplate(text string) func(r *Request) (string, error) {
	t := s.ParseTemplate(text)
	allowed := countDotDot(text)
	return func(r *Request) (string, error) {
		name := t.Expand(r)
		if strings.IndexByte(name, 0) >= 0 || countDotDot(name) > allowed {
			return "", &StatusError{Status: http.StatusNotFound, Err: fmt.Errorf("security: rejected path traversal in file name %q", name)}
		}
		return name, nil
	}
}

// AddSecretFiles records that the rule reads secrets, such as passwords or keys, from these files. The node never serves
// them. Empty paths are ignored.
func (s *RuleScope) AddSecretFiles(paths ...string) { s.secretFiles = append(s.secretFiles, paths...) }

// SecretFiles returns the paths that the rules have passed to [RuleScope.AddSecretFiles].
func (rt *Router) SecretFiles() []string { return rt.secretFiles }

// countDotDot returns the number of ".." segments in a file name.
func countDotDot(name string) (n int) {
	if !strings.Contains(name, "..") {
		return 0
	}
	for part := range strings.SplitSeq(name, "/") {
		if part == ".." {
			n++
		}
	}
	return n
}

// ParseTargetTemplate parses a template for a request target and returns a function that expands it for a request. The
// function percent-encodes decoded text, such as PATH_INFO and groups captured from it. It returns a 400 [StatusError]
// if the path has a dot segment, in any encoding, after the directories that the template starts with. A request
// without dot segments can still produce one: /pub/$1 does if $1 is "../x", captured from /files../x.
func (s *RuleScope) ParseTargetTemplate(text string) func(r *Request) (string, error) {
	return s.parseURLPathTemplate(text, percentEncoded)
}

// parseURLPathTemplate implements ParseTargetTemplate, and the same check for a decoded path, which has no query.
func (s *RuleScope) parseURLPathTemplate(text string, form pathForm) func(r *Request) (string, error) {
	t := s.parseMaskedTemplate(text)
	s.newPath = t
	if constant, ok := t.Constant(); ok {
		return func(*Request) (string, error) { return constant, nil }
	}

	fixed := strings.LastIndexByte(t.segments[0].literal, '/') + 1 // length of the leading directories
	if path, _, _ := strings.Cut(text, "?"); hasDotSegment(path[min(fixed, len(path)):], form) {
		s.Noticef("%s: always responds with 400, because the path has a dot segment after a variable or capture group", s.Name)
	}

	return func(r *Request) (string, error) {
		var result, path string
		if form == percentEncoded {
			result = t.expandURL(r, urlPath)
			path, _, _ = strings.Cut(result, "?")
		} else {
			result = t.Expand(r)
			path = result
		}

		path = path[min(fixed, len(path)):]
		beforeFragment, _, _ := strings.Cut(path, "#")
		if hasDotSegment(path, form) || (form == percentEncoded && hasDotSegment(beforeFragment, form)) {
			return "", dotSegmentError(result)
		}
		return result, nil
	}
}

func dotSegmentError(path string) error {
	return &StatusError{Status: http.StatusBadRequest, Err: fmt.Errorf("security: rejected dot segment in path %q", path)}
}

// OriginalPath returns PATH_INFO as it was before any rule changed it. Static files are looked up by this path.
func (r *Request) OriginalPath() string { return r.pathInfo() }
