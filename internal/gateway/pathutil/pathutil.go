// Package pathutil matches URL paths against mount prefixes, and file paths against directories.
package pathutil

import (
	"path/filepath"
	"strings"

	"github.com/cohortd/cohort/router"
)

// Abs returns the absolute form of dir, so that a later chdir: action does not change its meaning. If that fails, it
// returns the cleaned path.
func Abs(dir string) string {
	if abs, err := filepath.Abs(dir); err == nil {
		return abs
	}
	return filepath.Clean(dir)
}

// AbsFile is like [Abs], but keeps a final slash, with which a name opens no file.
func AbsFile(name string) string {
	abs := Abs(name)
	if abs != "/" && (strings.HasSuffix(name, "/") || strings.HasSuffix(name, "/.")) {
		return abs + "/"
	}
	return abs
}

// CutPrefix returns the rest of urlPath after prefix, and reports whether the prefix matches whole path segments.
// Repeated slashes in urlPath match a single slash in prefix, as they do in routing rules.
func CutPrefix(urlPath, prefix string) (rest string, ok bool) {
	rest, ok = strings.CutPrefix(urlPath, prefix)
	if !ok && strings.Contains(urlPath, "//") {
		rest, ok = cutPrefixMergingSlashes(urlPath, router.MergeSlashes(prefix))
	}
	return rest, ok && (rest == "" || rest[0] == '/')
}

func cutPrefixMergingSlashes(urlPath, prefix string) (rest string, ok bool) {
	for _, c := range []byte(prefix) {
		if urlPath == "" || urlPath[0] != c {
			return "", false
		}
		if urlPath = urlPath[1:]; c == '/' {
			urlPath = strings.TrimLeft(urlPath, "/")
		}
	}
	return urlPath, true
}

// Within reports whether path is dir or is inside it, and returns path relative to dir. Both paths must be clean.
func Within(dir, path string) (rest string, ok bool) {
	if path == dir {
		return ".", true
	}
	if dir == "/" {
		return strings.TrimPrefix(path, "/"), true
	}
	return strings.CutPrefix(path, dir+"/")
}
