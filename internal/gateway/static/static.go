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

// How fileserve-mode has files sent.
const (
	modeSendfile = "x-sendfile"
	modeNginx    = "nginx"
)

// Static says which files are served without being asked for by a rule, and how files are served at all.
type Config struct {
	Check      []string // check-static: directories that the path is looked up in
	Maps       []Map    // static-map and static-map2
	Docroot    bool     // check-static-docroot: DOCUMENT_ROOT too
	SkipExt    []string // static-skip-ext: what ends so is no file
	Index      []string // static-index: what a directory is answered with
	Safe       []string // static-safe: directories that links may lead to
	WholeFiles bool     // honour-range = no: never answer with a part of a file
	Mode       string   // fileserve-mode: "", "x-sendfile" or "nginx"
	Expires    []Expires
	Gzip       Compressed
	Cache      int64 // bytes of small files that are kept in memory; 0: 32 MiB; below 0: none
}

// StaticMap gives the paths under a prefix to a directory, or one path to a file.
type Map struct {
	Prefix string
	Dir    string
	Whole  bool // static-map2: the prefix is part of the name, too
	Where  string
}

// Compressed says for which files a compressed neighbour, NAME.br, NAME.zst or NAME.gz, is sent instead to
// clients that take it.
type Compressed struct {
	All     bool
	Dirs    []string // below these
	Exts    []string // ending so
	Regexes []string // whose path matches
}

// Validate reports every configuration error in s.
func (s Config) Validate() error {
	var mistakes []error
	for _, m := range s.Maps {
		if !strings.HasPrefix(m.Prefix, "/") || m.Dir == "" {
			mistakes = append(mistakes, fmt.Errorf("%s: a map is /PREFIX=DIRECTORY", m.Where))
		}
	}
	if s.Mode != "" && s.Mode != modeSendfile && s.Mode != modeNginx {
		mistakes = append(mistakes, fmt.Errorf("fileserve-mode: %q is neither x-sendfile nor nginx", s.Mode))
	}
	_, err := s.compile()
	return errors.Join(append(mistakes, err)...)
}

// files is a Static, ready to serve.
type files struct {
	Config
	checks  []*folder
	maps    []fileMap
	safe    []*folder
	any     bool // there is something to look up before the handler
	gzip    []func(path string) bool
	expires []expiry
}

// fileMap is a StaticMap. Its directory may turn out to be a file.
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
	for _, whole := range []bool{false, true} { // static-map2 comes after static-map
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

// static answers with a file when the options say that there is one. It goes by the path that the client
// asked for: a rewrite does not reach files, as in uWSGI.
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

// oneSlash sends a client to the same path without doubled slashes, so that a file has one address.
func oneSlash(r *router.Request, asked string) {
	to := url.URL{Path: router.MergeSlashes(asked)}
	to.RawQuery, _ = r.Var("QUERY_STRING")
	r.Head(http.StatusMovedPermanently, "")
	r.Header().Set("Location", to.String())
	r.WriteString("Moved Permanently") // the client is gone; there is nobody to tell
}

// tryFile answers with the file at p, or the index of the directory at p.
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

// lookUp finds the file, or nil.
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
		srv.warn("security: a path leads out of its directory", "err", file.err)
	}
	return nil
}

// compressed says whether the file at p may have compressed neighbours.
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

// variants are the neighbours that are looked for, the one preferred first.
var variants = []struct{ coding, suffix string }{{"br", ".br"}, {"zstd", ".zst"}, {"gzip", ".gz"}}

// pickVariant exchanges the file for the compressed neighbour that the client likes best.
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
