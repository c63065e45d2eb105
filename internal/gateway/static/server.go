package static

import (
	"cmp"
	"net/http"
	"sync"

	"github.com/cohortd/cohort/internal/gateway/pathutil"
	"github.com/cohortd/cohort/router"
)

// Server serves static files. It is safe for concurrent use.
type Server struct {
	types  router.Types
	kinds  map[string][]string // preallocated Content-Type header values
	files  *files
	memory *memory
	warn   func(message string, attrs ...any)

	mu       sync.Mutex
	docroots map[string]*folder
}

// New returns a Server that looks up content types in types and logs attempts to leave a directory through warn. It
// opens no files.
func New(cfg Config, types router.Types, warn func(message string, attrs ...any)) (*Server, error) {
	files, err := cfg.compile()
	if err != nil {
		return nil, err
	}
	kinds := map[string][]string{}
	for _, kind := range types {
		kinds[kind] = []string{kind}
	}
	return &Server{
		types: types, kinds: kinds, files: files, memory: newMemory(cmp.Or(cfg.Cache, defaultCache)),
		warn: warn, docroots: map[string]*folder{},
	}, nil
}

// Actions returns the routing actions of this package by name.
func (srv *Server) Actions() map[string]router.Builder {
	return map[string]router.Builder{
		"static":        srv.staticAction(notThere),
		"static-next":   srv.staticAction(goOn),
		"file":          srv.fileAction(false, notThere),
		"file-next":     srv.fileAction(false, goOn),
		"sendfile":      srv.fileAction(true, notThere),
		"sendfile-next": srv.fileAction(true, goOn),
		"fastfile":      srv.fileAction(true, notThere),
		"fastfile-next": srv.fileAction(true, goOn),
		"xmldir":        srv.xmlDir,
		"expires":       srv.expiresAction,
	}
}

// DirHandler returns a handler that serves the file that PATH_INFO names under path. It responds with 404 if there is
// no such file, or if the method is not GET or HEAD.
func (srv *Server) DirHandler(path string) func(*router.Request) {
	dir := &folder{path: pathutil.Abs(path)}
	return func(r *router.Request) {
		rest, _ := r.Var("PATH_INFO")
		if method := r.HTTP.Method; method != http.MethodGet && method != http.MethodHead || !srv.tryFile(r, place{dir, rest}) {
			router.NotFound(r)
		}
	}
}

// contentType returns the content type for the name of a file or, failing that, for the name of its symlink target.
func (srv *Server) kindOf(file *stored) string {
	if kind := srv.types.Of(file.at.name); kind != "" {
		return kind
	}
	return srv.types.Of(file.real)
}

// contentTypeHeader returns a content type as a header value. Values for known types are preallocated.
func (srv *Server) kindLine(kind string) []string {
	if line, ok := srv.kinds[kind]; ok {
		return line
	}
	return []string{kind}
}

// maxDocroots limits the number of cached DOCUMENT_ROOT directories, because requests can name any number of them.
const mostDocroots = 256

// docroot returns the cached rootDir for a DOCUMENT_ROOT value.
func (srv *Server) folderOf(dir string) *folder {
	dir = pathutil.Abs(dir)
	srv.mu.Lock()
	defer srv.mu.Unlock()
	if d := srv.docroots[dir]; d != nil {
		return d
	}
	if len(srv.docroots) >= mostDocroots {
		clear(srv.docroots)
	}
	d := &folder{path: dir}
	srv.docroots[dir] = d
	return d
}
