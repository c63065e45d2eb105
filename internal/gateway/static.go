package gateway

import (
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"github.com/cohortd/cohort/router"
)

// How fileserve-mode has files sent.
const (
	modeSendfile = "x-sendfile"
	modeNginx    = "nginx"
)

// Static says which files are served without being asked for by a rule, and how files are served at all.
type Static struct {
	Check      []string    // check-static: directories that the path is looked up in
	Maps       []StaticMap // static-map and static-map2
	Docroot    bool        // check-static-docroot: DOCUMENT_ROOT too
	SkipExt    []string    // static-skip-ext: what ends so is no file
	Index      []string    // static-index: what a directory is answered with
	Safe       []string    // static-safe: directories that links may lead to
	WholeFiles bool        // honour-range = no: never answer with a part of a file
	Mode       string      // fileserve-mode: "", "x-sendfile" or "nginx"
	Expires    []Expires
	Gzip       Compressed
	Cache      int64 // bytes of small files that are kept in memory; 0: 32 MiB; below 0: none
}

// StaticMap gives the paths under a prefix to a directory, or one path to a file.
type StaticMap struct {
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

func (s Static) check() error {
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
	Static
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

func (s Static) compile() (*files, error) {
	f := &files{Static: s}
	for _, dir := range s.Check {
		f.checks = append(f.checks, &folder{path: clean(dir)})
	}
	for _, whole := range []bool{false, true} { // static-map2 comes after static-map
		for _, m := range s.Maps {
			if m.Whole == whole {
				f.maps = append(f.maps, fileMap{strings.TrimSuffix(m.Prefix, "/"), &folder{path: clean(m.Dir)}, whole})
			}
		}
	}
	for _, dir := range s.Safe {
		f.safe = append(f.safe, &folder{path: clean(dir)})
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

// clean makes a path that a chdir: of some request does not change the meaning of.
func clean(dir string) string {
	if abs, err := filepath.Abs(dir); err == nil {
		return abs
	}
	return filepath.Clean(dir)
}

// under is the rest of a path behind a prefix that ends at a slash or at the path's end. Where the prefix has a slash the path
// may have several, as for the tests of rules.
func under(urlPath, prefix string) (rest string, ok bool) {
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

// static answers with a file when the options say that there is one. It goes by the path that the client
// asked for: a rewrite does not reach files, as in uWSGI.
func (o *Origins) static(r *router.Request) bool {
	f := o.files
	if !f.any || r.HTTP.Method != http.MethodGet && r.HTTP.Method != http.MethodHead {
		return false
	}
	asked := r.Asked()
	if slices.ContainsFunc(f.SkipExt, func(ext string) bool { return strings.HasSuffix(asked, ext) }) {
		return false
	}
	for _, dir := range f.checks {
		if o.tryFile(r, place{dir, asked}) {
			return true
		}
	}
	for i := range f.maps {
		m := &f.maps[i]
		rest, ok := under(asked, m.prefix)
		if !ok {
			continue
		}
		if m.whole {
			rest = asked
		}
		if o.tryFile(r, place{m.folder, rest}) {
			return true
		}
	}
	if root, ok := r.Var("DOCUMENT_ROOT"); ok && f.Docroot && root != "" {
		return o.tryFile(r, place{o.folderOf(root), asked})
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
func (o *Origins) tryFile(r *router.Request, p place) bool {
	file := o.lookUp(r, p)
	if file == nil {
		return false
	}
	if asked := r.Asked(); strings.Contains(asked, "//") {
		file.close()
		oneSlash(r, asked)
		return true
	}
	o.serveFile(r, file)
	return true
}

// lookUp finds the file, or nil.
func (o *Origins) lookUp(r *router.Request, p place) *stored {
	file := o.memory.find(p, o.files.safe, false)
	switch {
	case file.err == nil:
		return file
	case errors.Is(file.err, errDirectory):
		for _, index := range o.files.Index {
			if file := o.memory.find(place{p.folder, path.Join(p.name, index)}, o.files.safe, true); file.err == nil {
				return file
			}
		}
	case errors.Is(file.err, errOutside):
		o.warn("security: a path leads out of its directory", "err", file.err)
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
func (o *Origins) pickVariant(s *serving) {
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
		file := o.memory.find(p, o.files.safe, true)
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
