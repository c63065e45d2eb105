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

// TestShare is a share behind a rule that asks who clients are: without a login nobody reads or changes anything,
// with one litmus finds nothing wrong, and a lock outlives the node.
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
		t.Errorf("changed without a login: %q, %v", data, err)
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
		t.Errorf("GET of a part: %d %q", status, got)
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

// TestShareQuota is a share with little room: a stream is cut where it ends, the old file stays, and a node that is killed
// knows afterwards what is used.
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
		r, err := http.NewRequest("PUT", "http://"+n.http+"/dav/f", io.MultiReader(strings.NewReader(strings.Repeat("y", 100<<10)))) // in chunks
		if err != nil {
			t.Fatal(err)
		}
		answer, err := http.DefaultClient.Do(r)
		if err != nil {
			t.Fatal(err)
		}
		said, _ := io.ReadAll(answer.Body) // for the message
		answer.Body.Close()
		if answer.StatusCode != http.StatusInsufficientStorage || !strings.Contains(string(said), "quota-not-exceeded") {
			t.Errorf("PUT of more than there is room for: %s %s", answer.Status, said)
		}
		if data, err := os.ReadFile(filepath.Join(dir, "f")); err != nil || string(data) != strings.Repeat("x", 40<<10) {
			t.Errorf("the old file has %d bytes, %v", len(data), err)
		}
		const quota = `<propfind xmlns="DAV:"><prop><quota-available-bytes/><quota-used-bytes/></prop></propfind>`
		if _, said := n.dav("PROPFIND", "/dav/", "", quota, "Depth", "0"); !strings.Contains(said, ">24576<") || !strings.Contains(said, ">40960<") {
			t.Errorf("of 64K 40K are used: %s", said)
		}
		n.kill()
		n.start()
		c.ready()
	}
}

// litmus runs all five suites, 104 tests, of which none may fail, be left out, or draw a warning.
func litmus(t *testing.T, url string, login ...string) {
	cmd := exec.Command(testenv.Program(t, "litmus"), append([]string{url}, login...)...)
	cmd.Dir = t.TempDir()
	said, err := cmd.CombinedOutput()
	passed := strings.Count(string(said), " pass\n")
	if err != nil || strings.Contains(string(said), "WARNING") || !strings.Contains(string(said), "`locks': of 41 tests run: 41 passed") {
		t.Errorf("litmus: %v, %d passed:\n%s", err, passed, said)
	}
}

// dav sends a request of a user, whose password is secret; what comes is the status and the body.
func (p *proc) dav(method, path, user, body string, head ...string) (status int, said string) {
	p.crew.t.Helper()
	answer, said, err := p.ask(method, path, user, body, head...)
	if err != nil {
		p.crew.t.Errorf("%s %s: %v", method, path, err)
		return 0, ""
	}
	return answer.StatusCode, said
}

// ask is dav for a node that may die meanwhile.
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
	// A connection of its own: where others close those that wait, one that has just been answered may be closed with its
	// answer unheard.
	client := &http.Client{Timeout: 30 * time.Second, Transport: &http.Transport{DisableKeepAlives: true}}
	if answer, err = client.Do(r); err != nil {
		return nil, "", err
	}
	defer answer.Body.Close()
	data, err := io.ReadAll(answer.Body)
	return answer, string(data), err
}
