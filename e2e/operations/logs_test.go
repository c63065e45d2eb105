//go:build integration

package operations

import (
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/internal/testenv"
)

// requestLogConfig is a typical request log setup: JSON lines, log routes with lookahead, and several loggers. Named
// loggers use the logger option, because uWSGI looks up names only among those.
const requestLogConfig = `[uwsgi]
plugin = logfile,cgi
http-socket-modifier1 = 9
cgi = hello.sh
log-format = %(method) %(uri) "%(uagent)" %(status)
logger = json file:json.log
logger = ones file:ones.log
req-logger = file:rest.log
log-req-route = json ^((?!one).)*$
log-req-route = ones one
log-req-encoder = json:json {"at":"${strftime:%%Y-%%m-%%d}","unix":${unix},"micros":${micros},"msg":"${msg}"}
log-req-encoder = nl:json
log-req-encoder = prefix:ones ***
log-req-encoder = format:ones <${msg}> ${msgnl}
`

// TestRequestLogsMatchUWSGI checks that the same options produce the same request log lines as in uWSGI.
func TestRequestLogsMatchUWSGI(t *testing.T) {
	t.Parallel()
	program := testenv.RequireProgram(t, "uwsgi")
	dir, web := t.TempDir(), testenv.FreeAddr(t)
	c := harness.NewCluster(t, 1, requestLogConfig, nil)
	harness.WriteFile(t, filepath.Join(dir, "uwsgi.ini"), requestLogConfig)

	for _, dir := range []string{dir, c.Dir} { // use CGI, because uWSGI does not log requests that a routing rule handles
		if err := os.WriteFile(filepath.Join(dir, "hello.sh"), []byte("#!/bin/sh\nprintf 'Status: 200 OK\\r\\n\\r\\nhello'\n"), 0o700); err != nil {
			t.Fatal(err)
		}
	}

	log := &harness.LogBuffer{}
	peer := exec.Command(program, "--ini", "uwsgi.ini", "--http-socket", web, "--master", "--die-on-term")
	peer.Dir, peer.Stdout, peer.Stderr = dir, log, log
	if err := peer.Start(); err != nil {
		t.Fatal(err)
	}
	defer func() { peer.Process.Kill(); peer.Wait() }()

	c.StartAll()
	now := regexp.MustCompile(`\d{10,}|\d{4}-\d\d-\d\d`)
	lines := func(dir, name string) string {
		text, _ := os.ReadFile(filepath.Join(dir, name)) // the file may not exist yet
		all := strings.SplitAfter(now.ReplaceAllString(string(text), "NOW"), "\n")
		slices.Sort(all) // lines may be written out of request order
		return strings.Join(all, "")
	}

	for _, addr := range []string{web, c.Nodes[0].HTTP} {
		harness.WaitFor(t, log, addr+" responds", func() bool {
			res, err := http.Get("http://" + addr + "/first")
			if err == nil {
				res.Body.Close()
			}
			return err == nil
		})

		for _, agent := range []string{`say "hi"`, `back\slash`, "one"} {
			req, _ := http.NewRequest(http.MethodGet, "http://"+addr+"/path?q=%22", nil)
			req.Header.Set("User-Agent", agent)
			res, err := http.DefaultClient.Do(req)
			if err != nil {
				t.Fatal(err)
			}
			res.Body.Close()
		}
	}

	for name, want := range map[string]int{"json.log": 3, "ones.log": 1, "rest.log": 0} {
		var theirs, ours string
		t.Cleanup(func() {
			if t.Failed() {
				t.Logf("%s from uWSGI:\n%s\nfrom cohort:\n%s", name, theirs, ours)
			}
		})

		harness.WaitFor(t, log, fmt.Sprintf("%s matches and has %d lines", name, want), func() bool {
			theirs, ours = lines(dir, name), lines(c.Dir, name)
			return theirs == ours && strings.Count(theirs, "\n") == want
		})
	}
}
