package router

import (
	"errors"
	"fmt"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
)

// A FileName is the name of a file that a rule has expanded for a request.
type FileName struct {
	// Path is the whole name. It is not cleaned, so a final slash remains.
	Path string

	// Dir is the directory that the rule has fixed: the start of Path, before the text that varies. The action must not follow
	// a symbolic link out of it. Dir is empty if nothing varies, or if a rule or an upstream has supplied an absolute Path.
	Dir string

	// Hidden says that the client has supplied a name in Path that starts with a dot. See [Request.IsHiddenPath].
	Hidden bool
}

// Rest returns the part of Path that follows Dir. It is empty or starts with a slash, unless Dir is the root directory.
func (n FileName) Rest() string { return n.Path[len(n.Dir):] }

// ParsePathTemplate parses a template for a file name and returns a function that expands it for a request. A relative name
// is resolved against the directory of chdir:. The function returns a 404 [StatusError] if the result is empty or contains NUL,
// or if the request leads it out of the intended directory: with a ".." segment, by making it absolute, by extending the
// name of the directory, or with an empty variable in the place of a directory name.
func (s *RuleScope) ParsePathTemplate(text string) func(r *Request) (FileName, error) {
	t := s.parseFileTemplate(text, false)
	endsInGroup := len(t.segments) > 0 && t.segments[len(t.segments)-1].group > 0
	return func(r *Request) (FileName, error) {
		name, err := t.expand(r)
		switch {
		case err != nil:
			return FileName{}, err
		case name.Path == "" && r.dir != "" && endsInGroup: // a request for the index of the directory of chdir:
			name = FileName{Path: "./", Dir: "."}
		case name.Path == "":
			return FileName{}, &StatusError{Status: http.StatusNotFound, Err: errors.New("file name is empty")}
		}
		return r.resolveFileName(name), nil
	}
}

// resolveFileName resolves a relative name against the directory of chdir:. If that directory varies, its fixed part confines
// the result.
func (r *Request) resolveFileName(name FileName) FileName {
	if r.dir == "" || filepath.IsAbs(name.Path) {
		return name
	}

	name.Path = r.dir + "/" + name.Path
	name.Hidden = name.Hidden || r.IsHiddenDir(r.dir)
	switch {
	case r.fixedDir != "":
		name.Dir = r.fixedDir
	case name.Dir != "":
		name.Dir = r.dir + "/" + name.Dir
	}
	return name
}

// fileTemplate is a template for the name of a file or directory.
type fileTemplate struct {
	segments []templateSegment
	dotDots  int  // number of ".." segments that the rule itself contains
	isDir    bool // the last element is a directory name too
}

func (s *RuleScope) parseFileTemplate(text string, isDir bool) fileTemplate {
	t := s.traceGroups(s.ParseTemplate(text))
	return fileTemplate{segments: t.segments, dotDots: countDotDot(text), isDir: isDir}
}

// expand implements ParsePathTemplate, but does not resolve a relative name, and accepts an empty one.
func (t fileTemplate) expand(r *Request) (FileName, error) {
	inlined := t
	inlined.segments = Template{t.segments}.inlineCopies(r).segments
	name, err := inlined.expandSegments(r)
	if err != nil || len(t.segments) < 2 {
		return name, err
	}

	// In ${HOME}/$1, links must stay in that directory, even if the client has selected it from those below a rule's text.
	if first := &inlined.segments[0]; first.copied != nil && !first.isClientText(r) {
		whole, err := t.expandSegments(r)
		if err != nil {
			return FileName{}, err
		}
		if len(whole.Dir) > len(name.Dir) && whole.Path == name.Path {
			name.Dir = whole.Dir
		}
	}
	return name, nil
}

func (t fileTemplate) expandSegments(r *Request) (FileName, error) {
	var buffer [8]string
	parts := buffer[:0]
	for i := range t.segments {
		parts = append(parts, t.segments[i].expand(r))
	}

	path := strings.Join(parts, "")
	name, ok := t.split(r, path, parts)
	if !ok || strings.IndexByte(path, 0) >= 0 || countDotDot(path) > t.dotDots || t.omitsDirectory(path, parts) {
		return FileName{}, &StatusError{Status: http.StatusNotFound, Err: fmt.Errorf("security: rejected path traversal in file name %q", path)}
	}

	if t.extendsDirectory(r, parts) {
		err := fmt.Errorf("security: the request extends the name of a directory in %q; write a slash before the substitution", path)
		return FileName{}, &StatusError{Status: http.StatusNotFound, Err: err}
	}

	name.Hidden = t.isHidden(r, path, parts)
	return name, nil
}

// extendsDirectory reports whether the client's text continues the name of a directory, as -old/x does in /srv/w$1. The rule
// means a name to be continued if it ends in punctuation (/srv/thumb-$1), if the pattern allows no slash in the group, or if a
// variable without a slash is in the middle of it (/srv/page${qs[n]}.html).
func (t fileTemplate) extendsDirectory(r *Request, parts []string) bool {
	inName := false // the text so far ends in a complete name that the client has not chosen
	for i, part := range parts {
		if part == "" {
			continue
		}

		segment := &t.segments[i]
		if segment.literal != "" || !segment.isClientText(r) {
			inName = !strings.ContainsAny(part[len(part)-1:], "/-_.,:=?@+~")
			continue
		}

		isName := segment.origin != nil && segment.origin.isName
		if segment.origin == nil {
			next := Template{t.segments[i:]}.firstLiteral()
			isName = next != "" && next[0] != '/' && !strings.Contains(part, "/")
		}
		if inName && part[0] != '/' && !isName {
			return true
		}
		inName = false
	}
	return false
}

// split finds the fixed directory of path, which consists of parts, one for each segment. It reports false if the text that
// varies is not below that directory.
func (t fileTemplate) split(r *Request, path string, parts []string) (name FileName, ok bool) {
	next := 0   // index of the first segment that varies
	length := 0 // of the text before it

	// A rule's variable can supply the directory, as in ${DOCUMENT_ROOT}${PATH_INFO}, or a whole absolute name.
	if (len(parts) > 1 || filepath.IsAbs(path)) && parts[0] != "" && t.segments[0].isSetByRule(r) {
		next = 1
		length = len(parts[0])
	}
	for next < len(parts) && t.segments[next].literal != "" {
		length += len(parts[next])
		next++
	}
	if next == len(parts) || path == "" {
		return FileName{Path: path}, true
	}

	fixed, rest := path[:length], path[length:]
	slash := strings.LastIndexByte(fixed, '/')
	switch {
	case fixed == "" && filepath.IsAbs(rest):
		return FileName{}, false
	case strings.HasSuffix(fixed, "/"):
	case rest == "" || rest[0] == '/':
		return FileName{Path: path, Dir: fixed}, true
	case fixed != "" && t.segments[next].isURLPath(): // DIR${PATH_INFO}, after a rule has removed the first slash
		return FileName{}, false
	case slash < 0:
		return FileName{Path: "./" + path, Dir: "."}, true
	}
	return FileName{Path: path, Dir: path[:max(slash, 1)]}, true
}

// omitsDirectory reports whether a variable or capture group that stands for a whole directory name is empty or ".". The path
// would then lead to the parent of all such directories, as /home/${REMOTE_USER}/$1 does without a user.
func (t fileTemplate) omitsDirectory(path string, parts []string) bool {
	offset := 0
	for i, part := range parts {
		before, after := path[:offset], path[offset+len(part):]
		offset += len(part)

		segment := &t.segments[i]
		if (part != "" && part != ".") || segment.literal != "" || segment.isURLPath() {
			continue
		}

		startsName := strings.HasSuffix(before, "/") || (before == "" && path != "")
		isLast := after == "" && (t.isDir || segment.group == 0) // a final $1 is empty in a request for the index
		if startsName && (isLast || strings.HasPrefix(after, "/")) {
			return true
		}
	}
	return false
}

// isURLPath reports whether the segment is a variable that holds the path of the request, or a part of it.
func (s *templateSegment) isURLPath() bool {
	return s.isWholePath() || s.source == "SCRIPT_NAME" || s.source == "DOCUMENT_URI"
}

// isSetByRule reports whether the segment is a variable that a rule, an upstream or a reverse proxy has set. Variables that
// describe the request do not count, because they hold the client's text even after a rewrite.
func (s *templateSegment) isSetByRule(r *Request) bool {
	if s.copied != nil {
		return s.copied.setByRule
	}

	describesRequest := s.isURLPath() || s.source == "REMOTE_USER" || slices.Contains(requestVars, s.source)
	return s.get != nil && !describesRequest && r.HasAddedVar(s.source)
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
	ownNames := t.literalDotNames()
	if constant, ok := t.Constant(); ok && len(ownNames) == 0 {
		return func(*Request) (string, error) { return constant, nil }
	}

	fixed := strings.LastIndexByte(t.segments[0].literal, '/') + 1 // length of the leading directories
	if path, _, _ := strings.Cut(text, "?"); hasDotSegment(path[min(fixed, len(path)):], form) {
		s.Noticef("%s: always responds with 400, because the path has a dot segment after a variable or capture group", s.Name)
	}

	return func(r *Request) (string, error) {
		for _, name := range ownNames {
			r.SetValue(ruleDotNameKey(name), true)
		}
		if constant, ok := t.Constant(); ok {
			return constant, nil
		}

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
