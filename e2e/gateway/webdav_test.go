//go:build integration

package gateway

import (
	"bytes"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/internal/testenv"
)

// TestAuthenticatedShare checks a WebDAV share behind basicauth: unauthenticated requests are rejected, litmus passes
// with credentials, and a lock survives kill -9 of the node.
func TestAuthenticatedShare(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	c := harness.NewCluster(t, 1, fmt.Sprintf(`[cohort]
webdav-mount = /dav=%s
webdav-sync = none
route = ^/dav basicauth:Share,ann:secret
route = ^/dav setmodifier1:35
`, dir), nil)

	c.StartAll()
	c.WaitReady()
	n := c.Nodes[0]
	harness.WriteFile(t, filepath.Join(dir, "a"), "A")

	for _, method := range []string{"OPTIONS", "GET", "HEAD", "PUT", "DELETE", "MKCOL", "COPY", "MOVE", "PROPFIND", "PROPPATCH", "LOCK", "UNLOCK"} {
		if status, _ := sendDAV(n, method, "/dav/a", "", "", "Destination", "/dav/b"); status != http.StatusUnauthorized {
			t.Errorf("%s without a login: status %d, want 401", method, status)
		}
	}

	if data, err := os.ReadFile(filepath.Join(dir, "a")); err != nil || string(data) != "A" {
		t.Errorf("file changed without authentication: %q, %v", data, err)
	}
	t.Run("litmus", func(t *testing.T) { runLitmus(t, "http://"+n.HTTP+"/dav/", "ann", "secret") })

	big := bytes.Repeat([]byte("0123456789abcdef"), 1<<18)
	if status, output := sendDAV(n, "PUT", "/dav/big", "ann", string(big)); status != http.StatusCreated {
		t.Errorf("PUT: %d %s", status, output)
	}
	if status, got := sendDAV(n, "GET", "/dav/big", "ann", ""); status != http.StatusOK || got != string(big) {
		t.Errorf("GET: status %d, %d bytes", status, len(got))
	}
	if status, got := sendDAV(n, "GET", "/dav/big", "ann", "", "Range", "bytes=-16"); status != http.StatusPartialContent || got != "0123456789abcdef" {
		t.Errorf("range GET: %d %q", status, got)
	}

	const lock = `<lockinfo xmlns="DAV:"><lockscope><exclusive/></lockscope><locktype><write/></locktype></lockinfo>`
	_, output := sendDAV(n, "LOCK", "/dav/big", "ann", lock)
	_, token, _ := strings.Cut(output, "<D:locktoken><D:href>")
	token, _, _ = strings.Cut(token, "<")
	n.Kill()
	n.Start()

	c.WaitReady()
	if status, output := sendDAV(n, "PUT", "/dav/big", "ann", "x"); status != http.StatusLocked {
		t.Errorf("PUT without the token of a lock from before kill -9: %d %s", status, output)
	}
	if status, output := sendDAV(n, "PUT", "/dav/big", "ann", "x", "If", "(<"+token+">)"); status != http.StatusNoContent {
		t.Errorf("PUT with the token %q of a lock from before kill -9: %d %s", token, status, output)
	}
}

// runLitmus runs all five litmus suites (104 tests). A failure, skipped test or warning fails the test.
func runLitmus(t *testing.T, url string, login ...string) {
	cmd := exec.Command(testenv.RequireProgram(t, "litmus"), append([]string{url}, login...)...)
	cmd.Dir = t.TempDir()
	output, err := cmd.CombinedOutput()
	passed := strings.Count(string(output), " pass\n")
	if err != nil || strings.Contains(string(output), "WARNING") || !strings.Contains(string(output), "`locks': of 41 tests run: 41 passed") {
		t.Errorf("litmus: %v, %d passed:\n%s", err, passed, output)
	}
}

// sendDAV sends a WebDAV request and returns the status and body. If user is set, it authenticates with the password
// "secret". The headers are name, value pairs.
func sendDAV(p *harness.Node, method, path, user, body string, headers ...string) (status int, output string) {
	p.Cluster.T.Helper()
	resp, output, err := tryDAV(p, method, path, user, body, headers...)
	if err != nil {
		p.Cluster.T.Errorf("%s %s: %v", method, path, err)
		return 0, ""
	}
	return resp.StatusCode, output
}

// tryDAV is like dav but returns transport errors, for a node that may be killed.
func tryDAV(p *harness.Node, method, path, user, body string, headers ...string) (resp *http.Response, output string, err error) {
	r, err := http.NewRequest(method, "http://"+p.HTTP+path, strings.NewReader(body))
	if err != nil {
		return nil, "", err
	}

	if user != "" {
		r.SetBasicAuth(user, "secret")
	}
	for i := 0; i < len(headers); i += 2 {
		r.Header.Set(headers[i], headers[i+1])
	}

	// Use a separate transport. Parallel tests close the idle connections of the default one, which can lose a response
	// that has just arrived.
	client := &http.Client{Timeout: 30 * time.Second, Transport: &http.Transport{DisableKeepAlives: true}}
	if resp, err = client.Do(r); err != nil {
		return nil, "", err
	}
	defer resp.Body.Close()
	data, err := io.ReadAll(resp.Body)
	return resp, string(data), err
}
