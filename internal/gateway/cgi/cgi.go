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

// CGI says which scripts modifier 9 runs.
type Config struct {
	Dirs       []Dir
	Helpers    []Helper
	Index      []string      // scripts that answer for their directory
	AllowedExt []string      // what may be run; empty: everything
	Timeout    time.Duration // without a byte from the script; default 60 s
	Docroot    bool          // cgi-from-docroot: scripts lie in DOCUMENT_ROOT, and Dirs do not count
	Env        []string      // NAME=VALUE: what scripts find in their environment beside the request
	Unset      []string      // variables that scripts do not get to see
	Safe       []string      // directories that links may lead to, beside the script's own
}

// CGIDir is a directory of scripts, or one script, for the paths under a prefix.
type Dir struct {
	Mount string // empty: all paths that no other one has
	Path  string
	Where string
}

// CGIHelper is a program that runs the scripts whose names end in Ext.
type Helper struct{ Ext, Command string }

// Validate reports every configuration error in c.
func (c Config) Validate() error {
	var mistakes []error
	for _, d := range c.Dirs {
		if d.Path == "" || d.Mount != "" && !strings.HasPrefix(d.Mount, "/") {
			mistakes = append(mistakes, fmt.Errorf("%s: cgi is DIRECTORY or /MOUNT=DIRECTORY", d.Where))
		}
	}
	for _, h := range c.Helpers {
		if h.Ext == "" || h.Command == "" {
			mistakes = append(mistakes, fmt.Errorf("cgi-helper: %s=%s is not EXTENSION=COMMAND", h.Ext, h.Command))
		}
	}
	return errors.Join(mistakes...)
}

// scripts are the CGI scripts of a Config.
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

// script is one to run: a file, and how the request's path splits at it.
type script struct {
	file string // without links
	root string // DOCUMENT_ROOT
	name string // SCRIPT_NAME
	info string // PATH_INFO: what follows the script's name
	with string // the helper; empty: the script itself
}

// serve runs the script that the path names.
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

// inside runs a script below a mount, which has split the path.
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

// refuse answers with a status as uWSGI's own handlers do.
func refuse(r *router.Request, status int) {
	r.Head(status, "")
	head := r.Header()
	head["Content-Type"] = []string{"text/plain"}
	head["Connection"] = httpmsg.ConnectionClose
	r.WriteString(router.Phrase(status)) // the client is gone; there is nobody to tell
}

// needsSlash says that the path is that of a directory, whose scripts expect a slash behind it.
type needsSlash struct{}

func (needsSlash) Error() string { return "the path of a directory has no slash at its end" }

// find walks down the path to the first file. It and whatever links it goes through must lie in the
// directory.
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
			return nil, fmt.Errorf("%w: security: %q leads out of %s", fs.ErrPermission, rest, root)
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

// mayLie says whether a script may lie at a path without links: below its directory, or a safe one.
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

// notExist is what a path through a file, a loop of links or a name too long come to for a client.
func notExist(err error) error {
	if errors.Is(err, fs.ErrPermission) || errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return fmt.Errorf("%w (%w)", fs.ErrNotExist, err)
}

// runnable says whether a file may be run, and with what.
func (s *Handler) runnable(c *script) (*script, error) {
	if len(s.AllowedExt) > 0 && !slices.ContainsFunc(s.AllowedExt, func(ext string) bool { return strings.HasSuffix(c.file, ext) }) {
		return nil, fmt.Errorf("%w: cgi-allowed-ext does not have the ending of %s", fs.ErrPermission, c.file)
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

// action is cgi:SCRIPT, which runs one script for whatever path.
func (s *Handler) action(args string, scope *router.Scope) (router.Action, error) {
	if args == "" {
		return nil, errors.New("it needs the path of a script")
	}
	return s.runs("", scope.FileName(args)), nil
}

// helperAction is cgihelper:COMMAND SCRIPT.
func (s *Handler) helperAction(args string, scope *router.Scope) (router.Action, error) {
	helper, name, ok := strings.Cut(args, " ")
	if !ok || helper == "" || name == "" {
		return nil, errors.New("it needs COMMAND SCRIPT")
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

// isDirectory says so of a path that exists.
func isDirectory(path string) bool {
	info, err := os.Stat(path)
	return err == nil && info.IsDir()
}

// notFound fails the request with status 404.
func notFound(r *router.Request, err error) router.Verdict {
	return r.Fail(&router.Error{Status: http.StatusNotFound, Err: err})
}
