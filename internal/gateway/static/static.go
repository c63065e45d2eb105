// Package static serves files from disk, with the static-* options and the file actions of uWSGI.
//
// It supports conditional and range requests (RFC 9110) and precompressed variants, and caches small files in memory. A
// lookup in a configured directory cannot leave it, except through a symbolic link into a static-safe directory.
package static

import (
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"path"
	"slices"
	"strings"

	"github.com/cohortd/cohort/internal/gateway/pathutil"
	"github.com/cohortd/cohort/router"
)

// Values of fileserve-mode, which delegates sending files to a reverse proxy.
const (
	modeSendfile = "x-sendfile"
	modeNginx    = "nginx"
)

// Config specifies which files are served without a routing rule, and how all static files are served.
type Config struct {
	Check      []string // check-static: directories in which the request path is looked up
	Maps       []Map    // static-map and static-map2
	Docroot    bool     // check-static-docroot: also look in DOCUMENT_ROOT
	SkipExt    []string // static-skip-ext: path suffixes that are never served as files
	Index      []string // static-index: file names to try for a directory
	Safe       []string // static-safe: directories that symlinks may point into
	WholeFiles bool     // honour-range = no: ignore Range headers
	Mode       string   // fileserve-mode: "", "x-sendfile" or "nginx"
	Expires    []Expires
	Gzip       Compressed
	Cache      int64 // size of the in-memory file cache in bytes; 0 means 32 MiB, negative disables it
}

// Map maps the URL paths under a prefix to a directory, or one path to a file.
type Map struct {
	Prefix string
	Dir    string
	Whole  bool // static-map2: keep the prefix in the file name
	Where  string
}

// Precompressed selects the files for which a precompressed variant (NAME.br, NAME.zst or NAME.gz) is sent to clients
// that accept it.
type Compressed struct {
	All     bool
	Dirs    []string // files under these directories
	Exts    []string // files with these suffixes
	Regexes []string // files whose path matches
}

// Validate reports every configuration error in s.
func (s Config) Validate() error {
	var mistakes []error
	for _, m := range s.Maps {
		if !strings.HasPrefix(m.Prefix, "/") || m.Dir == "" {
			mistakes = append(mistakes, fmt.Errorf("%s: invalid static map: expected /PREFIX=DIRECTORY", m.Where))
		}
	}
	if s.Mode != "" && s.Mode != modeSendfile && s.Mode != modeNginx {
		mistakes = append(mistakes, fmt.Errorf("fileserve-mode: invalid value %q: expected x-sendfile or nginx", s.Mode))
	}
	_, err := s.compile()
	return errors.Join(append(mistakes, err)...)
}

// compiledConfig is a Config with its directories and patterns prepared for serving.
type files struct {
	Config
	checks  []*folder
	maps    []fileMap
	safe    []*folder
	any     bool // at least one directory is configured for lookups
	gzip    []func(path string) bool
	expires []expiry
}

// compiledMap is a prepared Map. Its root may be a single file.
type fileMap struct {
	prefix string
	folder *folder
	whole  bool
}

func (s Config) compile() (*files, error) {
	f := &files{Config: s}
	for _, dir := range s.Check {
		f.checks = append(f.checks, &folder{path: pathutil.Abs(dir)})
	}
	for _, whole := range []bool{false, true} { // static-map2 has lower precedence than static-map
		for _, m := range s.Maps {
			if m.Whole == whole {
				f.maps = append(f.maps, fileMap{strings.TrimSuffix(m.Prefix, "/"), &folder{path: pathutil.Abs(m.Dir)}, whole})
			}
		}
	}
	for _, dir := range s.Safe {
		f.safe = append(f.safe, &folder{path: pathutil.Abs(dir)})
	}
	var mistakes []error
	for _, source := range s.Gzip.Regexes {
		match, err := router.Expression(source)
		mistakes = append(mistakes, err)
		f.gzip = append(f.gzip, match)
	}
	for _, e := range s.Expires {
		x, err := e.compile()
		mistakes = append(mistakes, err)
		f.expires = append(f.expires, x)
	}
	f.any = len(f.checks)+len(f.maps) > 0 || f.Docroot
	return f, errors.Join(mistakes...)
}

// TryServe serves a GET or HEAD request from the configured directories, and reports whether it responded. It uses the
// path that the client requested: as in uWSGI, rewrites do not affect static files.
func (srv *Server) TryServe(r *router.Request) bool {
	f := srv.files
	if !f.any || r.HTTP.Method != http.MethodGet && r.HTTP.Method != http.MethodHead {
		return false
	}
	asked := r.Asked()
	if slices.ContainsFunc(f.SkipExt, func(ext string) bool { return strings.HasSuffix(asked, ext) }) {
		return false
	}
	for _, dir := range f.checks {
		if srv.tryFile(r, place{dir, asked}) {
			return true
		}
	}
	for i := range f.maps {
		m := &f.maps[i]
		rest, ok := pathutil.CutPrefix(asked, m.prefix)
		if !ok {
			continue
		}
		if m.whole {
			rest = asked
		}
		if srv.tryFile(r, place{m.folder, rest}) {
			return true
		}
	}
	if root, ok := r.Var("DOCUMENT_ROOT"); ok && f.Docroot && root != "" {
		return srv.tryFile(r, place{srv.folderOf(root), asked})
	}
	return false
}

// redirectToCleanPath redirects to the same path without repeated slashes, so that each file has only one URL.
func oneSlash(r *router.Request, asked string) {
	to := url.URL{Path: router.MergeSlashes(asked)}
	to.RawQuery, _ = r.Var("QUERY_STRING")
	r.Head(http.StatusMovedPermanently, "")
	r.Header().Set("Location", to.String())
	r.WriteString("Moved Permanently") // a write error only means that the client disconnected
}

// tryFile serves the file at p, or the index file if p is a directory. It reports whether it responded.
func (srv *Server) tryFile(r *router.Request, p place) bool {
	file := srv.lookUp(r, p)
	if file == nil {
		return false
	}
	if asked := r.Asked(); strings.Contains(asked, "//") {
		file.close()
		oneSlash(r, asked)
		return true
	}
	srv.serveFile(r, file)
	return true
}

// findFile returns the file at p or the index file of the directory at p, or nil if there is none.
func (srv *Server) lookUp(r *router.Request, p place) *stored {
	file := srv.memory.find(p, srv.files.safe, false)
	switch {
	case file.err == nil:
		return file
	case errors.Is(file.err, errDirectory):
		for _, index := range srv.files.Index {
			if file := srv.memory.find(place{p.folder, path.Join(p.name, index)}, srv.files.safe, true); file.err == nil {
				return file
			}
		}
	case errors.Is(file.err, errOutside):
		srv.warn("security: blocked a request for a file outside the static directory", "err", file.err)
	}
	return nil
}

// mayHaveVariants reports whether precompressed variants are enabled for the file at p.
func (f *files) compressed(p place) bool {
	g := &f.Gzip
	if g.All || len(g.Exts)+len(g.Dirs)+len(f.gzip) == 0 {
		return g.All
	}
	name := p.path()
	return slices.ContainsFunc(g.Exts, func(ext string) bool { return strings.HasSuffix(name, ext) }) ||
		slices.ContainsFunc(g.Dirs, func(dir string) bool { return strings.HasPrefix(name, dir) }) ||
		slices.ContainsFunc(f.gzip, func(match func(string) bool) bool { return match(name) })
}

// variants lists the precompressed formats in order of preference.
var variants = []struct{ coding, suffix string }{{"br", ".br"}, {"zstd", ".zst"}, {"gzip", ".gz"}}

// pickVariant replaces the file with the existing precompressed variant that Accept-Encoding ranks highest, if any.
func (srv *Server) pickVariant(s *serving) {
	accepted, given := field(s.request, "Accept-Encoding")
	if !given {
		return
	}
	best := 0
	var chosen *stored
	for _, v := range variants {
		q := router.Quality(accepted, given, v.coding)
		if q <= best {
			continue
		}
		p := place{s.plain.folder, s.plain.name + v.suffix}
		file := srv.memory.find(p, srv.files.safe, true)
		if file.err != nil {
			continue
		}
		if chosen != nil {
			chosen.close()
		}
		chosen, best, s.encoding = file, q, v.coding
	}
	if chosen != nil {
		s.file.close()
		s.file, s.tag = chosen, chosen.etag
	}
}
