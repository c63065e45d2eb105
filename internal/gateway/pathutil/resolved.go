package pathutil

import (
	"path/filepath"
	"strings"

	"github.com/cohortd/cohort/router"
)

// DirectoryURL returns the path and the query that the client requested, with a slash after the path. A browser cannot
// take the result for another host: it has no repeated slashes, and backslashes are encoded.
func DirectoryURL(r *router.Request) string {
	to := router.MergeSlashes("/" + r.HTTP.URL.EscapedPath() + "/")
	if query := r.HTTP.URL.RawQuery; query != "" {
		to += "?" + query
	}
	return to
}

// ScriptPath returns the URL path of a script file that a rule has selected: urlPath up to the first segment that is the
// name of the file. It returns urlPath if there is no such segment.
func ScriptPath(urlPath, file string) string {
	name := "/" + filepath.Base(file)
	if i := strings.Index(urlPath, name+"/"); i >= 0 {
		return urlPath[:i+len(name)]
	}
	return urlPath
}
