// Package cgi runs CGI scripts (RFC 3875), with the options of uWSGI's cgi plugin.
package cgi

import (
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/cohortd/cohort/internal/gateway/httpmsg"
	"github.com/cohortd/cohort/internal/gateway/pathutil"
	"github.com/cohortd/cohort/internal/gateway/spool"
	"github.com/cohortd/cohort/router"
)

// Config specifies which CGI scripts may run (modifier1 9) and their environment.
type Config struct {
	Dirs       []Dir
	Helpers    []Helper
	Index      []string      // script names to try when the request is for a directory
	AllowedExt []string      // file extensions that may be run; empty allows all
	Timeout    time.Duration // max time without output from the script; the gateway defaults it to 60 s
	Docroot    bool          // cgi-from-docroot: look for scripts in DOCUMENT_ROOT and ignore Dirs
	Env        []string      // extra environment variables, as NAME=VALUE
	Unset      []string      // variables to remove from the script's environment
	Safe       []string      // directories that symlinks may point into, besides the script directory
}

// Dir maps the URL paths under a prefix to a directory of scripts or to a single script.
type Dir struct {
	Mount string // URL prefix; empty matches every path that no other Dir matches
	Path  string
	Where string
}

// Helper names the interpreter for scripts whose file names end in Ext.
type Helper struct{ Ext, Command string }

// Validate reports every configuration error in c.
func (c Config) Validate() error {
	var mistakes []error
	for _, d := range c.Dirs {
		if d.Path == "" || d.Mount != "" && !strings.HasPrefix(d.Mount, "/") {
			mistakes = append(mistakes, fmt.Errorf("%s: cgi: expected DIRECTORY or /MOUNT=DIRECTORY", d.Where))
		}
	}
	for _, h := range c.Helpers {
		if h.Ext == "" || h.Command == "" {
			mistakes = append(mistakes, fmt.Errorf("cgi-helper: invalid value %s=%s: expected EXTENSION=COMMAND", h.Ext, h.Command))
		}
	}
	return errors.Join(mistakes...)
}

// Handler runs the CGI scripts of a Config. It is safe for concurrent use.
type Handler struct {
	Config
	dirs  []scriptDir
	safe  []string
	spool *spool.Spool
	log   *slog.Logger
}

type scriptDir struct{ mount, path string }

// New returns a Handler that buffers request bodies in bodies and logs the stderr of scripts to log.
func New(c Config, bodies *spool.Spool, log *slog.Logger) *Handler {
	s := &Handler{Config: c, spool: bodies, log: log}
	for _, d := range c.Dirs {
		s.dirs = append(s.dirs, scriptDir{strings.TrimSuffix(d.Mount, "/"), pathutil.Abs(d.Path)})
	}
	for _, dir := range c.Safe {
		s.safe = append(s.safe, pathutil.Abs(dir))
	}
	slices.SortStableFunc(s.dirs, func(a, b scriptDir) int { return len(b.mount) - len(a.mount) })
	return s
}

// resolvedScript is the script file for a request, with the request path split into SCRIPT_NAME and PATH_INFO.
type script struct {
	file string // path with symlinks resolved
	root string // DOCUMENT_ROOT
	name string // SCRIPT_NAME
	info string // PATH_INFO: the part of the path after the script name
	with string // interpreter; empty runs the script directly
}

// Serve runs the script that the request path names, or responds with 404.
func (s *Handler) Serve(r *router.Request) {
	path, _ := r.Var("PATH_INFO")
	if s.Docroot {
		if root, _ := r.Var("DOCUMENT_ROOT"); root != "" {
			s.run(r, &scriptDir{path: pathutil.Abs(root)}, "", path)
			return
		}
		router.NotFound(r)
		return
	}
	for i := range s.dirs {
		if rest, ok := pathutil.CutPrefix(path, s.dirs[i].mount); ok {
			s.run(r, &s.dirs[i], s.dirs[i].mount, rest)
			return
		}
	}
	router.NotFound(r)
}

// DirHandler returns a handler that runs the scripts under path. It is for mounts, which have already split the request
// path into SCRIPT_NAME and PATH_INFO.
func (s *Handler) DirHandler(path string) func(*router.Request) {
	dir := &scriptDir{path: pathutil.Abs(path)}
	return func(r *router.Request) {
		name, _ := r.Var("SCRIPT_NAME")
		rest, _ := r.Var("PATH_INFO")
		s.run(r, dir, name, rest)
	}
}

func (s *Handler) run(r *router.Request, dir *scriptDir, mount, rest string) {
	found, err := s.find(dir, mount, rest)
	var slash needsSlash
	switch {
	case err == nil:
		s.execute(r, found)
	case errors.As(err, &slash):
		path, _ := r.Var("REQUEST_URI")
		path, query, _ := strings.Cut(path, "?")
		if query != "" {
			query = "?" + query
		}
		r.Head(http.StatusMovedPermanently, "")
		r.Header()["Location"] = []string{"/" + strings.TrimLeft(path, "/") + "/" + query}
	case errors.Is(err, fs.ErrPermission):
		r.Note(fmt.Errorf("cgi: %w", err))
		refuse(r, http.StatusForbidden)
	case errors.Is(err, fs.ErrNotExist):
		router.NotFound(r)
	default:
		r.Fail(fmt.Errorf("cgi: %w", err))
	}
}

// writeStatus sends a plain-text error response in the format of uWSGI's own handlers.
func refuse(r *router.Request, status int) {
	r.Head(status, "")
	head := r.Header()
	head["Content-Type"] = []string{"text/plain"}
	head["Connection"] = httpmsg.ConnectionClose
	r.WriteString(router.Phrase(status)) // a write error only means that the client disconnected
}

// missingSlashError reports that the request path names a directory but has no trailing slash, which index scripts
// expect.
type needsSlash struct{}

func (needsSlash) Error() string { return "directory path has no trailing slash" }

// resolve walks the request path from dir until it reaches a file, and returns that file as the script. The file and
// every symlink on the way must stay inside dir or a safe directory.
func (s *Handler) find(dir *scriptDir, mount, rest string) (*script, error) {
	root, err := filepath.EvalSymlinks(dir.path)
	if err != nil {
		return nil, notExist(err)
	}
	info, err := os.Stat(root)
	if err != nil {
		return nil, notExist(err)
	}
	if !info.IsDir() {
		return s.runnable(&script{file: root, root: filepath.Dir(root), name: mount, info: rest})
	}
	name, after := root, strings.TrimPrefix(rest, "/")
	walked := 0
	for after != "" {
		part, more, _ := strings.Cut(after, "/")
		if name, err = filepath.EvalSymlinks(filepath.Join(name, filepath.FromSlash(part))); err != nil {
			return nil, notExist(err)
		}
		if !s.mayLie(root, name) || strings.IndexByte(part, 0) >= 0 {
			return nil, fmt.Errorf("%w: security: path %q escapes the script directory %s", fs.ErrPermission, rest, root)
		}
		if info, err = os.Stat(name); err != nil {
			return nil, notExist(err)
		}
		walked = len(rest) - len(after) + len(part)
		after = more
		if !info.IsDir() {
			return s.runnable(&script{file: name, root: root, name: mount + rest[:walked], info: rest[walked:]})
		}
	}
	if !strings.HasSuffix(rest, "/") {
		return nil, needsSlash{}
	}
	for _, index := range s.Index {
		file, err := filepath.EvalSymlinks(filepath.Join(name, index))
		if err == nil && s.mayLie(root, file) && !isDirectory(file) {
			return s.runnable(&script{file: file, root: root, name: mount + rest + index})
		}
	}
	return nil, fmt.Errorf("%s: %w", name, fs.ErrNotExist)
}

// isAllowedPath reports whether path, which must have its symlinks resolved, is inside root or a safe directory.
func (s *Handler) mayLie(root, path string) bool {
	if _, ok := pathutil.Within(root, path); ok {
		return true
	}
	return slices.ContainsFunc(s.safe, func(dir string) bool {
		dir, err := filepath.EvalSymlinks(dir)
		_, ok := pathutil.Within(dir, path)
		return err == nil && ok
	})
}

// asNotExist maps path errors such as ENOTDIR, ELOOP and ENAMETOOLONG to fs.ErrNotExist, so that the client gets 404.
// Permission errors are returned unchanged.
func notExist(err error) error {
	if errors.Is(err, fs.ErrPermission) || errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return fmt.Errorf("%w (%w)", fs.ErrNotExist, err)
}

// checkRunnable verifies that the script may be executed, and selects its interpreter if it has one.
func (s *Handler) runnable(c *script) (*script, error) {
	if len(s.AllowedExt) > 0 && !slices.ContainsFunc(s.AllowedExt, func(ext string) bool { return strings.HasSuffix(c.file, ext) }) {
		return nil, fmt.Errorf("%w: the extension of %s is not listed in cgi-allowed-ext", fs.ErrPermission, c.file)
	}
	for _, h := range s.Helpers {
		if strings.HasSuffix(c.file, h.Ext) {
			c.with = h.Command
			return c, nil
		}
	}
	info, err := os.Stat(c.file)
	if err != nil {
		return nil, notExist(err)
	}
	if info.Mode()&0o111 == 0 || !info.Mode().IsRegular() {
		return nil, fmt.Errorf("%w: %s is not executable", fs.ErrPermission, c.file)
	}
	return c, nil
}

// cgiAction builds the routing action cgi:SCRIPT, which runs one script regardless of the request path.
func (s *Handler) action(args string, scope *router.Scope) (router.Action, error) {
	if args == "" {
		return nil, errors.New("missing argument: expected the path of a script")
	}
	return s.runs("", scope.FileName(args)), nil
}

// helperAction builds the routing action cgihelper:COMMAND SCRIPT, which runs a script with an interpreter.
func (s *Handler) helperAction(args string, scope *router.Scope) (router.Action, error) {
	helper, name, ok := strings.Cut(args, " ")
	if !ok || helper == "" || name == "" {
		return nil, errors.New("expected COMMAND SCRIPT")
	}
	return s.runs(helper, scope.FileName(name)), nil
}

func (s *Handler) runs(helper string, fileName func(*router.Request) (string, error)) router.Action {
	return func(r *router.Request) router.Verdict {
		name, err := fileName(r)
		if err != nil {
			return notFound(r, err)
		}
		name = pathutil.Abs(name)
		if _, err := os.Stat(name); err != nil {
			return notFound(r, notExist(err))
		}
		script := &script{file: name, root: filepath.Dir(name), with: helper}
		script.name, _ = r.Var("SCRIPT_NAME")
		script.info, _ = r.Var("PATH_INFO")
		if helper == "" {
			if script, err = s.runnable(script); err != nil {
				return r.Fail(&router.Error{Status: http.StatusForbidden, Err: fmt.Errorf("cgi: %w", err)})
			}
		}
		s.execute(r, script)
		return router.Break
	}
}

// Actions returns the routing actions of this package by name.
func (s *Handler) Actions() map[string]router.Builder {
	return map[string]router.Builder{
		"cgi":       s.action,
		"cgihelper": s.helperAction,
	}
}

// isDirectory reports whether path exists and is a directory.
func isDirectory(path string) bool {
	info, err := os.Stat(path)
	return err == nil && info.IsDir()
}

// notFound fails the request with status 404.
func notFound(r *router.Request, err error) router.Verdict {
	return r.Fail(&router.Error{Status: http.StatusNotFound, Err: err})
}
