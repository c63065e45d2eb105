//go:build integration

package e2e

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

	"github.com/cohortd/cohort/internal/testenv"
)

// TestAuthenticatedShare checks a WebDAV share behind basicauth: unauthenticated requests are rejected, litmus passes
// with credentials, and a lock survives kill -9 of the node.
func TestShare(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	c := newCrew(t, 1, fmt.Sprintf(`[cohort]
webdav-mount = /dav=%s
webdav-sync = none
route = ^/dav basicauth:Share,ann:secret
route = ^/dav setmodifier1:35
`, dir), nil)
	c.startAll()
	c.ready()
	n := c.nodes[0]
	write(t, filepath.Join(dir, "a"), "A")

	for _, method := range []string{"OPTIONS", "GET", "HEAD", "PUT", "DELETE", "MKCOL", "COPY", "MOVE", "PROPFIND", "PROPPATCH", "LOCK", "UNLOCK"} {
		if status, _ := n.dav(method, "/dav/a", "", "", "Destination", "/dav/b"); status != http.StatusUnauthorized {
			t.Errorf("%s without a login: status %d, want 401", method, status)
		}
	}
	if data, err := os.ReadFile(filepath.Join(dir, "a")); err != nil || string(data) != "A" {
		t.Errorf("file changed without authentication: %q, %v", data, err)
	}
	t.Run("litmus", func(t *testing.T) { litmus(t, "http://"+n.http+"/dav/", "ann", "secret") })

	big := bytes.Repeat([]byte("0123456789abcdef"), 1<<18)
	if status, said := n.dav("PUT", "/dav/big", "ann", string(big)); status != http.StatusCreated {
		t.Errorf("PUT: %d %s", status, said)
	}
	if status, got := n.dav("GET", "/dav/big", "ann", ""); status != http.StatusOK || got != string(big) {
		t.Errorf("GET: status %d, %d bytes", status, len(got))
	}
	if status, got := n.dav("GET", "/dav/big", "ann", "", "Range", "bytes=-16"); status != http.StatusPartialContent || got != "0123456789abcdef" {
		t.Errorf("range GET: %d %q", status, got)
	}

	const lock = `<lockinfo xmlns="DAV:"><lockscope><exclusive/></lockscope><locktype><write/></locktype></lockinfo>`
	_, said := n.dav("LOCK", "/dav/big", "ann", lock)
	_, token, _ := strings.Cut(said, "<D:locktoken><D:href>")
	token, _, _ = strings.Cut(token, "<")
	n.kill()
	n.start()
	c.ready()
	if status, said := n.dav("PUT", "/dav/big", "ann", "x"); status != http.StatusLocked {
		t.Errorf("PUT without the token of a lock from before kill -9: %d %s", status, said)
	}
	if status, said := n.dav("PUT", "/dav/big", "ann", "x", "If", "(<"+token+">)"); status != http.StatusNoContent {
		t.Errorf("PUT with the token %q of a lock from before kill -9: %d %s", token, status, said)
	}
}

// TestShareQuotaIsEnforcedAcrossRestart checks that a streamed upload is aborted at the quota, that the previous file
// is kept, and that usage is still correct after the node is killed.
func TestShareQuota(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	c := newCrew(t, 1, fmt.Sprintf(`[cohort]
webdav-mount = /dav=%s
webdav-quota = /dav=64K
http-socket-modifier1 = 35
`, dir), nil)
	c.startAll()
	c.ready()
	n := c.nodes[0]
	if status, said := n.dav("PUT", "/dav/f", "", strings.Repeat("x", 40<<10)); status != http.StatusCreated {
		t.Fatalf("PUT: %d %s", status, said)
	}
	for range 2 {
		r, err := http.NewRequest("PUT", "http://"+n.http+"/dav/f", io.MultiReader(strings.NewReader(strings.Repeat("y", 100<<10)))) // MultiReader hides the length, which forces chunked encoding
		if err != nil {
			t.Fatal(err)
		}
		answer, err := http.DefaultClient.Do(r)
		if err != nil {
			t.Fatal(err)
		}
		said, _ := io.ReadAll(answer.Body) // the body is checked below
		answer.Body.Close()
		if answer.StatusCode != http.StatusInsufficientStorage || !strings.Contains(string(said), "quota-not-exceeded") {
			t.Errorf("PUT over the quota: %s %s", answer.Status, said)
		}
		if data, err := os.ReadFile(filepath.Join(dir, "f")); err != nil || string(data) != strings.Repeat("x", 40<<10) {
			t.Errorf("the old file has %d bytes, %v", len(data), err)
		}
		const quota = `<propfind xmlns="DAV:"><prop><quota-available-bytes/><quota-used-bytes/></prop></propfind>`
		if _, said := n.dav("PROPFIND", "/dav/", "", quota, "Depth", "0"); !strings.Contains(said, ">24576<") || !strings.Contains(said, ">40960<") {
			t.Errorf("want 40K used and 24K available: %s", said)
		}
		n.kill()
		n.start()
		c.ready()
	}
}

// runLitmus runs all five litmus suites (104 tests). A failure, skipped test or warning fails the test.
func litmus(t *testing.T, url string, login ...string) {
	cmd := exec.Command(testenv.Program(t, "litmus"), append([]string{url}, login...)...)
	cmd.Dir = t.TempDir()
	said, err := cmd.CombinedOutput()
	passed := strings.Count(string(said), " pass\n")
	if err != nil || strings.Contains(string(said), "WARNING") || !strings.Contains(string(said), "`locks': of 41 tests run: 41 passed") {
		t.Errorf("litmus: %v, %d passed:\n%s", err, passed, said)
	}
}

// dav sends a WebDAV request and returns the status and body. If user is set, it authenticates with the password
// "secret". The headers are name, value pairs.
func (p *proc) dav(method, path, user, body string, head ...string) (status int, said string) {
	p.crew.t.Helper()
	answer, said, err := p.ask(method, path, user, body, head...)
	if err != nil {
		p.crew.t.Errorf("%s %s: %v", method, path, err)
		return 0, ""
	}
	return answer.StatusCode, said
}

// tryDAV is like dav but returns transport errors, for a node that may be killed.
func (p *proc) ask(method, path, user, body string, head ...string) (answer *http.Response, said string, err error) {
	r, err := http.NewRequest(method, "http://"+p.http+path, strings.NewReader(body))
	if err != nil {
		return nil, "", err
	}
	if user != "" {
		r.SetBasicAuth(user, "secret")
	}
	for i := 0; i < len(head); i += 2 {
		r.Header.Set(head[i], head[i+1])
	}
	// Use a separate transport. Parallel tests close the idle connections of the default one, which can lose a response
	// that has just arrived.
	client := &http.Client{Timeout: 30 * time.Second, Transport: &http.Transport{DisableKeepAlives: true}}
	if answer, err = client.Do(r); err != nil {
		return nil, "", err
	}
	defer answer.Body.Close()
	data, err := io.ReadAll(answer.Body)
	return answer, string(data), err
}
