// Package gatewaytest has helpers for the tests of the gateway and its sub-packages.
package gatewaytest

import (
	"bufio"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cohortd/cohort/router"
)

// NewRouter returns a router that has the core actions and those of extra. Each line is a rule in ini syntax,
// "OPTION = VALUE".
func NewRouter(t testing.TB, extra router.Registry, rules router.Config, log *slog.Logger, lines ...string) *router.Router {
	t.Helper()
	var all []router.Rule
	for i, line := range lines {
		option, value, _ := strings.Cut(line, " = ")
		rule := router.Rule{Chain: option, Kind: router.KindMatch, Where: fmt.Sprintf("app.ini:%d", i+1)}
		if table, ok := strings.CutSuffix(option, "-run"); ok {
			rule.Chain = table
			rule.Kind = router.KindRun
			rule.Action = value
		} else {
			rule.Test, rule.Action, _ = strings.Cut(value, " ")
		}
		all = append(all, rule)
	}

	site, err := router.New(all, rules, router.Builtins().With(extra), log)
	if err != nil {
		t.Fatal(err)
	}
	return site
}

// Do sends one request to h and returns the recorded response. Each header is given as "Name: value".
func Do(h http.Handler, method, target string, headers ...string) *httptest.ResponseRecorder {
	req, err := http.ReadRequest(bufio.NewReader(strings.NewReader(method + " " + target + " HTTP/1.1\r\nHost: x\r\n" +
		strings.Join(append(headers, ""), "\r\n") + "\r\n")))
	if err != nil {
		panic(err)
	}
	req.RemoteAddr = "192.0.2.1:1234"
	w := httptest.NewRecorder()
	h.ServeHTTP(w, req)
	return w
}

var newYear = time.Date(2020, 1, 1, 0, 0, 0, 0, time.UTC)

// WriteTree creates files in a temporary directory and returns its path. The content "-> TARGET" creates a symlink, in
// which DIR stands for the directory. Files have a modification time of 2020-01-01.
func WriteTree(t testing.TB, files map[string]string) string {
	t.Helper()
	dir := t.TempDir()
	for name, text := range files {
		path := filepath.Join(dir, name)
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			t.Fatal(err)
		}

		var err error
		if target, link := strings.CutPrefix(text, "-> "); link {
			err = os.Symlink(strings.ReplaceAll(target, "DIR", dir), path)
		} else if err = os.WriteFile(path, []byte(text), 0o644); err == nil {
			err = os.Chtimes(path, newYear, newYear)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	return dir
}

// WriteScripts is like WriteTree, but makes the .sh files executable.
func WriteScripts(t testing.TB, files map[string]string) string {
	t.Helper()
	dir := WriteTree(t, files)
	filepath.Walk(dir, func(path string, info os.FileInfo, _ error) error {
		if strings.HasSuffix(path, ".sh") {
			os.Chmod(path, 0o755)
		}
		return nil
	})
	return dir
}

// PrintPathsScript is a CGI script that responds with SCRIPT_NAME|PATH_INFO|DOCUMENT_ROOT.
const PrintPathsScript = "#!/bin/sh\nprintf \"Content-Type: text/plain\\n\\n$SCRIPT_NAME|$PATH_INFO|$DOCUMENT_ROOT\"\n"
