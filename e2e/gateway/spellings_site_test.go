//go:build integration

package gateway

import (
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cohortd/cohort/e2e/internal/harness"
)

// siteRules protect the files of siteFiles. PREFIX is the path at which a handler serves the site.
const siteRules = `
route = \.pdf$ basicauth:Site,alice:wonderland
route = ^PREFIX/items/[^/]+/index\.html$ basicauth:Site,alice:wonderland
route = ^PREFIX/private/ basicauth:Site,alice:wonderland
route = ^PREFIX/staff/ basicauth:Site,alice:wonderland
route = ^PREFIX/(doc|current)/index\.html$ basicauth:Site,alice:wonderland
route = ^PREFIX/(admin|panel/index|tool)\.php$ basicauth:Site,alice:wonderland
route = ^PREFIX/wp-content/uploads/.*\.php return:403
route = ^PREFIX/media/.*\.php$ return:403
route = \.sql$ return:403
route-if = equal:${PATH_INFO};PREFIX/notes/index.html return:403
`

// fileAccess says which clients may read or run a file.
type fileAccess int

const (
	forEveryone fileAccess = iota
	forUsers               // a rule requires a login
	forNobody              // a rule denies it
	outsideSite            // a link leads to it that the configuration does not permit
)

// A siteFile is a file or script, which is identified by its path below the site's root.
type siteFile struct {
	path   string
	access fileAccess

	hiddenName bool // the file's name is unique, and its directory must not be listed either

	// If link is set, that part of path is a symbolic link to target. A target that starts with a slash is absolute, and
	// is placed below the site's temporary directory. A permitted link is a path of its own, so no file has two entries.
	link, target string
}

var siteFiles = []siteFile{
	{path: "/index.html"},
	{path: "/assets/site.css"},
	{path: "/assets/dump.sql.txt"},
	{path: "/private.txt"},
	{path: "/doc/other.html"},
	{path: "/guide/index.html"},
	{path: "/media/photo.jpg"},
	{path: "/wp-content/uploads/photo.jpg"},
	{path: "/published.txt", link: "/published.txt", target: "private/published.txt"},
	{path: "/shared.txt", link: "/shared.txt", target: "/safe/shared.txt"},
	{path: "/app.php"},
	{path: "/blog/index.php"},
	{path: "/absolute.php", link: "/absolute.php", target: "/srv/www/lib/absolute.php"},
	{path: "/safe.php", link: "/safe.php", target: "/safe/safe.php"},

	{path: "/private/index.html", access: forUsers},
	{path: "/private/salaries.txt", access: forUsers, hiddenName: true},
	{path: "/private/reports/2026.txt", access: forUsers},
	{path: "/staff/index.php", access: forUsers},
	{path: "/doc/index.html", access: forUsers},
	{path: "/current/index.html", access: forUsers, link: "/current", target: "/safe/release"},
	{path: "/report;v2.pdf", access: forUsers},
	{path: `/items/1\x/index.html`, access: forUsers},
	{path: "/admin.php", access: forUsers},
	{path: "/panel/index.php", access: forUsers},
	{path: "/tool.php", access: forUsers, link: "/tool.php", target: "/safe/tool.php"},

	{path: "/wp-content/uploads/kit/index.php", access: forNobody},
	{path: "/media/upload.php", access: forNobody},
	{path: "/notes/index.html", access: forNobody},
	{path: "/dump.sql", access: forNobody},
	{path: "/relative.sql", access: forNobody, link: "/relative.sql", target: "lib/relative.sql"},
	{path: "/safe.sql", access: forNobody, link: "/safe.sql", target: "/safe/safe.sql"},
	{path: "/job.sql", access: forNobody},

	{path: "/escape.txt", access: outsideSite, link: "/escape.txt", target: "../../outside/escape.txt"},
	{path: "/escape/index.html", access: outsideSite, link: "/escape", target: "/outside/directory"},
	{path: "/escape/outside.txt", access: outsideSite, hiddenName: true, link: "/escape", target: "/outside/directory"},
	{path: "/escape.php", access: outsideSite, link: "/escape.php", target: "/outside/escape.php"},
	{path: "/assets/site.css.gz", access: outsideSite, link: "/assets/site.css.gz", target: "/outside/site.css.gz"},
}

// isScript reports whether f is a program. CGI runs any executable file, so /job.sql tests the rule for its extension.
func (f siteFile) isScript() bool { return strings.HasSuffix(f.path, ".php") || f.path == "/job.sql" }

func (f siteFile) isIndex() bool { return strings.HasPrefix(path.Base(f.path), "index.") }

// content is the text that only this file contains, and output the text that only this script prints.
func (f siteFile) content() string { return "[content of " + f.path + "]" }
func (f siteFile) output() string  { return "[output of " + f.path + "]" }

// permits reports whether the rules admit a request for the file's own path.
func (f siteFile) permits(r spelledRequest) bool {
	return f.access == forEveryone || (f.access == forUsers && r.loggedIn)
}

// A spelledSite is a directory tree: srv/www is the root, links may lead into safe, and they may not lead into outside.
type spelledSite struct {
	t     *testing.T
	dir   string
	files []siteFile
	php   bool // scripts are written in PHP instead of for the shell
}

func newSpelledSite(t *testing.T, files []siteFile, php bool) *spelledSite {
	s := &spelledSite{t: t, dir: harness.MemoryDir(t), files: files, php: php}
	s.write()
	return s
}

func (s *spelledSite) root() string { return s.dir + "/srv/www" }

// runLog is the file to which each script appends its output.
func (s *spelledSite) runLog() string { return s.dir + "/runs" }

func (s *spelledSite) must(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

// location returns the name of f on disk, without links.
func (s *spelledSite) location(f siteFile) string {
	rest := strings.TrimPrefix(f.path, f.link)
	switch {
	case f.link == "":
		return s.root() + f.path
	case path.IsAbs(f.target):
		return s.dir + f.target + rest
	default:
		return filepath.Join(s.root(), path.Dir(f.link), f.target, rest)
	}
}

// modified returns the modification time of the file with index i, which identifies it in the response to HEAD.
func (*spelledSite) modified(i int) time.Time { return time.Date(2001, 1, 1+i, 0, 0, 0, 0, time.UTC) }

// write creates the files and links, or restores them.
func (s *spelledSite) write() {
	for i, f := range s.files {
		name := s.location(f)
		s.must(os.MkdirAll(filepath.Dir(name), 0o755))
		s.must(os.RemoveAll(name))

		text := f.content()
		mode := fs.FileMode(0o644)
		if f.isScript() {
			text = s.script(f)
			mode = 0o755
		}
		s.must(os.WriteFile(name, []byte(text), mode))
		s.must(os.Chtimes(name, s.modified(i), s.modified(i)))

		if f.link != "" {
			target := f.target
			if path.IsAbs(target) {
				target = s.dir + target
			}
			s.must(os.RemoveAll(s.root() + f.link))
			s.must(os.Symlink(target, s.root()+f.link))
		}
	}
}

// script returns a program that records its run, and prints f.output and PATH_INFO. Its source does not contain f.output.
func (s *spelledSite) script(f siteFile) string {
	const (
		php = `<?php // %s
$output = '[output' . ' of %s]';
file_put_contents('%s', $output, FILE_APPEND);
echo $output, $_SERVER['PATH_INFO'] ?? '';
`
		shell = `#!/bin/sh
# %s
output='[output'' of %s]'
echo "$output" >>'%s'
printf 'Content-Type: text/plain\n\n%%s' "$output$PATH_INFO"
`
	)

	if s.php {
		return fmt.Sprintf(php, f.content(), f.path, s.runLog())
	}
	return fmt.Sprintf(shell, f.content(), f.path, s.runLog())
}

// takeRuns returns the output of the scripts that have run since the previous call.
func (s *spelledSite) takeRuns() string {
	runs, err := os.ReadFile(s.runLog())
	if os.IsNotExist(err) {
		return ""
	}
	s.must(err)
	s.must(os.Remove(s.runLog()))
	return string(runs)
}

// snapshot returns the text of each file, the target of each link and a mark for each directory, by their names below
// s.dir. It omits the internal files of WebDAV.
func (s *spelledSite) snapshot() map[string]string {
	state := map[string]string{}
	s.must(filepath.WalkDir(s.dir, func(name string, entry fs.DirEntry, err error) error {
		if strings.Contains(name, "/.cohort-") {
			return nil
		}
		if err != nil {
			return err
		}

		text := "directory"
		switch {
		case entry.IsDir():
			name += "/" // as in its own path, which a rule for files does not match
		case entry.Type() == fs.ModeSymlink:
			text, err = os.Readlink(name)
		case entry.Type().IsRegular():
			var data []byte
			data, err = os.ReadFile(name)
			text = string(data)
		}
		state[strings.TrimPrefix(name, s.dir)] = text
		return err
	}))
	return state
}
