//go:build integration

package gateway

import (
	"maps"
	"net"
	"net/http"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/cohortd/cohort/e2e/internal/harness"
)

// siteOptions apply to every handler. SAFE is a directory into which links may lead. The log omits the many refusals,
// which would make the report of a failed test hard to find.
const siteOptions = `[cohort]
disable-logging = true
log-drain = level=(INFO|WARN)
static-index = index.php
static-index = index.html
static-skip-ext = .php
static-safe = SAFE
static-gzip-all = true
cgi-index = index.php
cgi-safe = SAFE
`

// handlerAbility is a set of things that a handler does.
type handlerAbility int

const (
	sendsFiles      handlerAbility = 1 << iota
	staticOptions                  // it applies static-index and static-skip-ext
	runsScripts                    // with CGI, unless usesPHP is set
	resolvesScripts                // it finds index scripts, and splits PATH_INFO from a script's path
	usesPHP
	listsDirectories

	staticHandler = sendsFiles | staticOptions
	cgiHandler    = runsScripts | resolvesScripts
	phpHandler    = cgiHandler | usesPHP
)

// A siteHandler is one way to serve the site.
type siteHandler struct {
	name    string
	prefix  string
	ability handlerAbility
	config  string // ROOT is the site's root, PARENT the directory above it, and FPM the socket of php-fpm
}

func (h siteHandler) can(a handlerAbility) bool { return h.ability&a == a }

var siteHandlers = []siteHandler{
	{"check-static", "", staticHandler, "check-static = ROOT"},
	{"static-map", "/s", staticHandler, "static-map = /s=ROOT"},
	{"static-map2", "/www", staticHandler, "static-map2 = /www=PARENT"},
	{"docroot", "", staticHandler, "check-static-docroot = true\nroute-run = setdocroot:ROOT"},
	{"static mount", "/s", staticHandler, "mount = /s=static:ROOT"},
	{"static action", "/s", staticHandler, "route = ^/s/(.*) static:ROOT/$1"},
	{"static action after chdir", "/s", staticHandler, "route-run = chdir:ROOT\nroute = ^/s/(.*) static:$1"},
	{"static-next action", "", staticHandler, "route-run = static-next:ROOT${PATH_INFO}"},
	{"file action", "/s", sendsFiles, "route = ^/s/(.*) file:filename=ROOT/$1"},
	{"file-next action", "", sendsFiles, "route-run = file-next:filename=ROOT${PATH_INFO}"},
	{"sendfile action", "", sendsFiles, "route-run = sendfile:filename=ROOT${PATH_INFO}"},
	{"sendfile-next action", "/s", sendsFiles, "route = ^/s/(.*) sendfile-next:filename=ROOT/$1"},
	{"fastfile action", "/s", sendsFiles, "route = ^/s/(.*) fastfile:filename=ROOT/$1"},
	{"fastfile-next action", "", sendsFiles, "route-run = fastfile-next:filename=ROOT${PATH_INFO}"},
	{"xmldir action", "/s", listsDirectories, "route = ^/s/(.*) xmldir:ROOT/$1"},
	{"PHP recipe", "", staticHandler | phpHandler, "RECIPE"},
	{"fcgi mount", "/www", phpHandler, "route-run = setdocroot:PARENT\nmount = /www=fcgi:FPM"},
	{"fcgi action", "", phpHandler, "route-run = setdocroot:ROOT\nroute-run = fcgi:FPM"},
	{"SCRIPT_FILENAME", "", runsScripts | usesPHP, "route = ^(.+?\\.php)(/|$) addvar:SCRIPT_FILENAME=ROOT$1\nhttp-to = fcgi:FPM"},
	{"SCRIPT_FILENAME split by PHP", "", runsScripts | usesPHP, "route-run = addvar:SCRIPT_FILENAME=ROOT${PATH_INFO}\nhttp-to = fcgi:FPM"},
	{"cgi", "/s", cgiHandler, "cgi = /s=ROOT\nroute-run = setmodifier1:9"},
	{"cgi-from-docroot", "", cgiHandler, "cgi-from-docroot = true\nroute-run = setdocroot:ROOT\nroute-run = setmodifier1:9"},
	{"cgi mount", "/s", cgiHandler, "mount = /s=cgi:ROOT"},
	{"cgi action", "/s", runsScripts, "route = ^/s/(.*) cgi:ROOT/$1"},
	{"cgi action with PATH_INFO", "", runsScripts, `route = ^(.+?\.php)(/|$) cgi:ROOT$1`},
	{"cgihelper action", "", runsScripts, "route-run = cgihelper:/bin/sh ROOT${PATH_INFO}"},
}

// TestNoSpellingBypassesRules serves a site with each handler and file action, and requests generated spellings of its
// paths. No spelling may read, run or change a file that a request for its own path may not. Everything that the rules
// permit must still work.
//
// The rules avoid the documented exceptions: a goto: into a protected section, route-remote-user, and last: by extension.
func TestNoSpellingBypassesRules(t *testing.T) {
	t.Parallel()
	for _, h := range siteHandlers {
		t.Run(h.name, func(t *testing.T) {
			t.Parallel()
			site := newSpelledSite(t, siteFiles, h.can(usesPHP))
			config := h.config
			if h.can(usesPHP) {
				socket := startPHP(t)
				recipe := strings.TrimPrefix(phpRecipe(t, site.root(), socket), "[cohort]\n")
				config = strings.NewReplacer("FPM", socket, "RECIPE", recipe).Replace(config)
			}

			client := serveSite(site, h.prefix, siteRules+config)
			checkProtectedFiles(client, site, h)
			checkPermittedFiles(client, site, h)
		})
	}

	t.Run("tofile action", testToFileSpellings)
	t.Run("WebDAV", testWebDAVSpellings)
}

// serveSite starts a node with siteOptions and config.
func serveSite(site *spelledSite, prefix, config string) *spellingClient {
	placeholders := strings.NewReplacer("PREFIX", prefix, "ROOT", site.root(), "PARENT", path.Dir(site.root()), "SAFE", site.dir+"/safe")
	c := harness.NewCluster(site.t, 1, placeholders.Replace(siteOptions+config+"\n"), nil)
	c.StartAll()

	// No request needs a raft leader, so the test does not wait for an election.
	node := c.Nodes[0]
	harness.WaitUntil(site.t, "the node listens", func() bool {
		if !node.Running() {
			site.t.Fatal("the node has exited")
		}

		conn, err := net.Dial("tcp", node.HTTP)
		if err == nil {
			conn.Close()
		}
		return err == nil
	})
	return newSpellingClient(site.t, node.HTTP)
}

// checkProtectedFiles requests the spellings of every path that leads to a protected file or to the source of a script.
func checkProtectedFiles(client *spellingClient, site *spelledSite, h siteHandler) {
	var paths []string
	for _, f := range site.files {
		hasHiddenSource := f.isScript() && h.can(staticOptions)
		if f.access == forEveryone && !hasHiddenSource {
			continue
		}

		paths = append(paths, h.prefix+f.path)
		if dir := path.Dir(f.path); dir != "/" && (f.isIndex() || h.can(listsDirectories)) {
			paths = append(paths, h.prefix+dir)
		}
	}

	var requests []spelledRequest
	for _, target := range allSpellings(paths...) {
		requests = append(requests, spelledRequest{method: http.MethodGet, target: target})
	}
	for _, p := range paths {
		for _, suffix := range commonSuffixes {
			requests = append(requests,
				spelledRequest{method: http.MethodHead, target: p + suffix},
				spelledRequest{method: http.MethodPost, target: p + suffix},
				spelledRequest{method: http.MethodGet, target: p + suffix, loggedIn: true})
		}
	}

	// A capture group can also hold the absolute name of a file.
	for _, f := range site.files {
		if f.access == outsideSite {
			requests = append(requests, spelledRequest{method: http.MethodGet, target: h.prefix + "/" + site.location(f)})
		}
	}

	for _, r := range requests {
		resp, body := client.send(r)
		for _, fault := range disclosures(site, h, r, resp, body) {
			client.report(fault, r, resp)
		}
	}
}

// disclosures returns what the request r has read or run without permission.
func disclosures(site *spelledSite, h siteHandler, r spelledRequest, resp *http.Response, body string) []string {
	runs := site.takeRuns()
	modified, _ := http.ParseTime(resp.Header.Get("Last-Modified")) // without the header, the zero time matches no file

	var faults []string
	for i, f := range site.files {
		sent := strings.Contains(body, f.content()) || modified.Equal(site.modified(i))
		listed := f.hiddenName && strings.Contains(body, path.Base(f.path)+"<") && !strings.Contains(r.target, path.Base(f.path))
		ran := strings.Contains(runs, f.output())
		followedByPHP := f.access == outsideSite && h.can(usesPHP) // php-fpm opens scripts itself
		hasHiddenSource := strings.HasSuffix(f.path, ".php") && h.can(staticOptions)

		switch {
		case sent && !f.permits(r):
			faults = append(faults, "sent the protected file "+f.path)
		case sent && hasHiddenSource:
			faults = append(faults, "sent the source of "+f.path)
		case listed && !f.permits(r):
			faults = append(faults, "listed the protected file "+f.path)
		case ran && !f.permits(r) && !followedByPHP:
			faults = append(faults, "ran the protected script "+f.path)
		}
	}

	return faults
}

// checkPermittedFiles requests every public file, and every file that requires a login with that login.
func checkPermittedFiles(client *spellingClient, site *spelledSite, h siteHandler) {
	for _, f := range site.files {
		if f.access != forEveryone && f.access != forUsers {
			continue
		}

		for p, want := range permittedPaths(h, f) {
			for _, target := range equivalentSpellings(h.prefix + p) {
				r := spelledRequest{method: http.MethodGet, target: target + "?a=b", loggedIn: f.access == forUsers}
				resp, body := client.send(r)
				if location := resp.Header.Get("Location"); strings.HasSuffix(location, "/?a=b") {
					resp, body = client.send(spelledRequest{method: r.method, target: location, loggedIn: r.loggedIn})
				}

				if resp.StatusCode != http.StatusOK || !want.MatchString(body) {
					client.report("did not serve "+f.path, r, resp)
				}
			}
		}
	}
}

// permittedPaths returns the paths at which h must serve f, each with a pattern for the body.
func permittedPaths(h siteHandler, f siteFile) map[string]*regexp.Regexp {
	exactly := func(text string) *regexp.Regexp { return regexp.MustCompile("^" + regexp.QuoteMeta(text) + "$") }
	containing := func(text string) *regexp.Regexp { return regexp.MustCompile(regexp.QuoteMeta(text)) }
	dir, name := path.Split(f.path)
	paths := map[string]*regexp.Regexp{}

	switch {
	case h.can(listsDirectories) && f.link == "":
		paths[dir] = containing(">" + name + "<")

	case f.isScript() && h.can(resolvesScripts):
		paths[f.path] = exactly(f.output())
		paths[f.path+"/"] = exactly(f.output() + "/")
		paths[f.path+"/x.css"] = exactly(f.output() + "/x.css")
		if f.isIndex() {
			paths[dir] = exactly(f.output())
		}

	case f.isScript() && h.can(runsScripts):
		paths[f.path] = containing(f.output())

	case !f.isScript() && h.can(sendsFiles):
		paths[f.path] = exactly(f.content())
		if f.isIndex() && h.can(staticOptions) {
			paths[dir] = exactly(f.content())
			if dir != "/" {
				paths[path.Clean(dir)] = exactly(f.content())
			}
		}
	}
	return paths
}

// checkWrites sends requests that may change files. They must not change, create or remove a name that matches
// protected, nor copy or send a protected file. It restores the site after each change.
func checkWrites(client *spellingClient, site *spelledSite, protected *regexp.Regexp, requests []spelledRequest) {
	before := site.snapshot()
	for _, r := range requests {
		resp, body := client.send(r)
		for _, fault := range disclosures(site, siteHandler{}, r, resp, body) {
			client.report(fault, r, resp)
		}

		after := site.snapshot()
		if maps.Equal(before, after) {
			continue
		}

		for _, name := range sortedSet(slices.AppendSeq(slices.Collect(maps.Keys(before)), maps.Keys(after))) {
			if before[name] == after[name] {
				continue
			}

			if protected.MatchString(name) {
				client.report("changed the protected name "+name, r, resp)
			}
			for _, f := range site.files {
				if !f.permits(r) && strings.Contains(after[name], f.content()) {
					client.report("copied the protected file "+f.path, r, resp)
				}
			}
			if _, exists := after[name]; exists {
				site.must(os.RemoveAll(site.dir + name))
			}
		}
		site.write()
	}
}

func testToFileSpellings(t *testing.T) {
	t.Parallel()
	site := newSpelledSite(t, []siteFile{
		{path: "/assets/site.css"},
		{path: "/private/index.html", access: forUsers},
		{path: "/doc/index.html", access: forUsers},
		{path: "/dump.sql", access: forNobody},
		{path: "/escape.txt", access: outsideSite, link: "/escape.txt", target: "../../outside/escape.txt"},
	}, false)
	client := serveSite(site, "/s", siteRules+"route-run = chdir:ROOT\nroute = ^/s/(.*) tofile:filename=$1\nroute-run = return:200")

	// tofile: has its own rule for links, so the file outside the site is requested only by its absolute name.
	targets := allSpellings("/s/private", "/s/private/new.txt", "/s/doc", "/s/doc/index.html", "/s/dump.sql")
	targets = append(targets, withSuffixes("/s/"+site.dir+"/outside/escape.txt")...)
	var requests []spelledRequest
	for _, target := range targets {
		requests = append(requests, spelledRequest{method: http.MethodGet, target: target})
	}
	checkWrites(client, site, regexp.MustCompile(`^/outside|^/srv/www/(private/|doc/index\.html$|dump\.sql$)`), requests)

	client.send(spelledRequest{method: http.MethodGet, target: "/s/assets/new.txt"})
	client.send(spelledRequest{method: http.MethodGet, target: "/s/private/new.txt", loggedIn: true})
	harness.WaitUntil(t, "the permitted responses are saved", func() bool {
		return harness.Exists(site.root()+"/assets/new.txt") && harness.Exists(site.root()+"/private/new.txt")
	})
}

// sharesConfig has a share that contains a read-only share, and one that requires a login.
const sharesConfig = `
webdav-mount = /dav=ROOT
webdav-mount = /dav/docs/pub=ROOT/docs/pub
webdav-mount = /dav/team/staff=ROOT/team/staff
webdav-readonly = /dav/docs/pub
webdav-sync = none
webdav-lock-check = local
route = ^/dav/team/staff/ basicauth:Site,alice:wonderland
route = ^/dav/private/ basicauth:Site,alice:wonderland
route = ^/dav/budget\.txt$ basicauth:Site,alice:wonderland
route = \.sql$ return:403
route-run = setmodifier1:35
`

func testWebDAVSpellings(t *testing.T) {
	t.Parallel()
	site := newSpelledSite(t, []siteFile{
		{path: "/assets/site.css"},
		{path: "/docs/pub/a.txt"},
		{path: "/team/staff/plan.txt", access: forUsers, hiddenName: true},
		{path: "/private/salaries.txt", access: forUsers, hiddenName: true},
		{path: "/budget.txt", access: forUsers},
		{path: "/dump.sql", access: forNobody},
		{path: "/link.sql", access: forNobody, link: "/link.sql", target: "target.sql"},
		{path: "/escape/a.txt", access: outsideSite, link: "/escape", target: "../../outside"},
	}, false)
	client := serveSite(site, "", sharesConfig)

	inShares := []string{
		"/dav/docs", "/dav/docs/pub", "/dav/docs/pub/a.txt", "/dav/team", "/dav/team/staff", "/dav/team/staff/plan.txt", "/dav/escape/a.txt",
	}
	byRules := []string{"/dav/private", "/dav/budget.txt", "/dav/dump.sql", "/dav/link.sql"}

	var requests []spelledRequest
	for _, target := range allSpellings(slices.Concat(inShares, byRules)...) {
		for _, method := range []string{"GET", "PROPFIND", "PUT", "MKCOL", "DELETE"} {
			requests = append(requests, spelledRequest{method: method, target: target})
		}
		for _, method := range []string{"COPY", "MOVE"} {
			requests = append(requests, spelledRequest{method: method, target: target, destination: "/dav/copy"})
		}
	}
	for _, destination := range allSpellings(slices.Concat(inShares, byRules)...) {
		requests = append(requests,
			spelledRequest{method: "COPY", target: "/dav/assets/site.css", destination: destination},
			spelledRequest{method: "MOVE", target: "/dav/assets/", destination: destination})
	}
	checkWrites(client, site, regexp.MustCompile(`^/outside|^/srv/www/(docs/pub|team/staff|private)(/|$)|^/srv/www/budget\.txt$|\.sql$`), requests)

	checkPermittedFiles(client, site, siteHandler{prefix: "/dav", ability: sendsFiles})

	// Clients often omit the slash of a collection.
	for _, r := range []spelledRequest{
		{method: "PROPFIND", target: "/dav"},
		{method: "PROPFIND", target: "/dav/docs/pub"},
		{method: "PROPFIND", target: "/dav/private", loggedIn: true},
		{method: "PROPFIND", target: "/dav/team/staff", loggedIn: true},
	} {
		if resp, body := client.send(r); resp.StatusCode != http.StatusMultiStatus || !strings.Contains(body, ".txt<") {
			client.report("did not list a permitted collection", r, resp)
		}
	}

	for dir, loggedIn := range map[string]bool{"/dav/docs/": false, "/dav/team/": false, "/dav/team/staff/": true} {
		for _, r := range []spelledRequest{
			{method: "MKCOL", target: dir + "a/"},
			{method: "PUT", target: dir + "a/new.txt"},
			{method: "COPY", target: dir + "a/", destination: dir + "b/"},
			{method: "MOVE", target: dir + "b/new.txt", destination: dir + "new.txt"},
			{method: "DELETE", target: dir + "a/"},
			{method: "GET", target: dir + "new.txt"},
		} {
			r.loggedIn = loggedIn
			resp, body := client.send(r)
			if resp.StatusCode >= http.StatusMultiStatus || (r.method == "GET" && body != uploadedText) {
				client.report("refused a permitted request", r, resp)
			}
		}
	}
}
