// Package pathutil matches URL paths against mount prefixes, and file paths against directories.
package pathutil

import (
	"path/filepath"
	"strings"

	"github.com/cohortd/cohort/router"
)

// clean makes a path that a chdir: of some request does not change the meaning of.
func Abs(dir string) string {
	if abs, err := filepath.Abs(dir); err == nil {
		return abs
	}
	return filepath.Clean(dir)
}

// under is the rest of a path behind a prefix that ends at a slash or at the path's end. Where the prefix has a slash the path
// may have several, as for the tests of rules.
func CutPrefix(urlPath, prefix string) (rest string, ok bool) {
	rest, ok = strings.CutPrefix(urlPath, prefix)
	if !ok && strings.Contains(urlPath, "//") {
		rest, ok = underSlashes(urlPath, router.MergeSlashes(prefix))
	}
	return rest, ok && (rest == "" || rest[0] == '/')
}

func underSlashes(urlPath, prefix string) (rest string, ok bool) {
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

// below says whether path is dir or under it, and the way there.
func Within(dir, path string) (rest string, ok bool) {
	if path == dir {
		return ".", true
	}
	if dir == "/" {
		return strings.TrimPrefix(path, "/"), true
	}
	return strings.CutPrefix(path, dir+"/")
}
