//go:build integration

package gateway

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/internal/testenv"
)

// TestStoredScriptsDoNotRunInBrowser has bob upload pages that copy ann's private file, and opens them as ann in
// Chromium. As a control, a rule removes the policy for the query "unprotected", and then the copy must succeed.
func TestStoredScriptsDoNotRunInBrowser(t *testing.T) {
	t.Parallel()
	chromium := testenv.RequireProgram(t, "chromium")
	homes, files, site := t.TempDir(), t.TempDir(), t.TempDir()
	harness.WriteFile(t, filepath.Join(site, "users"), "ann:{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ=\nbob:{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ=\n")

	c := harness.NewCluster(t, 1, fmt.Sprintf(`[cohort]
http-socket-modifier1 = 35
route-run = basicauth:Books,%[3]s/users
route-if = equal:${QUERY_STRING};unprotected delheader:Content-Security-Policy
webdav-principal-base = /users/
webdav-mount = %[1]s
webdav-mount = /files=%[2]s
webdav-javascript = /files/list.js
webdav-sync = none
static-map = /static=%[2]s
static-map = /frames.html=%[3]s/frames.html
`, homes, files, site), nil)

	c.StartAll()
	c.WaitReady()
	n := c.Nodes[0]
	put := func(user, path, body string) {
		t.Helper()
		if status, output := sendDAV(n, "PUT", path, user, body); status != http.StatusCreated {
			t.Fatalf("PUT %s: %d %s", path, status, output)
		}
	}

	// visit opens a page as ann, and returns its DOM and the names of the copies of her file.
	profile := t.TempDir()
	visit := func(path string) (dom string, copies []string) {
		t.Helper()
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		cmd := exec.CommandContext(ctx, chromium, "--headless", "--no-sandbox", "--disable-gpu", "--disable-dev-shm-usage", "--no-proxy-server",
			"--disable-background-networking", "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.*", "--user-data-dir="+profile,
			"--dump-dom", "http://ann:secret@"+n.HTTP+path)

		cmd.WaitDelay = 5 * time.Second
		output, err := cmd.Output()
		if err != nil {
			t.Fatalf("chromium %s: %v", path, err)
		}

		names, _ := filepath.Glob(filepath.Join(files, "loot*")) // the pattern is valid
		for _, name := range names {
			if data, _ := os.ReadFile(name); string(data) == "private" {
				copies = append(copies, filepath.Base(name))
			}
			os.Remove(name)
		}
		return string(output), copies
	}

	sendDAV(n, "PROPFIND", "/users/ann/", "ann", "", "Depth", "0")
	put("ann", "/users/ann/private.txt", "private")
	data, err := os.ReadFile("testdata/stored-script.html")
	if err != nil {
		t.Fatal(err)
	}

	page := string(data)
	put("bob", "/files/note.html", page)
	if dom, copies := visit("/files/note.html"); len(copies) > 0 || !strings.Contains(dom, ">nothing</pre>") {
		t.Errorf("want the page without the effects of its script, got copies %q and\n%s", copies, dom)
	}

	// The other pages are loaded as frames of one trusted page, and each names its copy after its own URL.
	_, script, _ := strings.Cut(page, "<script>")
	script, _, _ = strings.Cut(script, "o.textContent")
	script = strings.Replace(script, "loot.txt'", `loot' + (location.pathname + location.search).replace(/\W/g, '-')`, 1)
	put("bob", "/files/a.html", "<script>"+script+"</script>")
	put("bob", "/files/a.svg", `<svg xmlns="http://www.w3.org/2000/svg"><script>`+script+"</script></svg>")
	put("bob", "/files/list.js", script)
	var frames string
	var want []string
	for _, path := range []string{"/files/", "/files/a.html", "/files/a.svg", "/static/a.html", "/static/a.svg"} {
		frames += fmt.Sprintf(`<iframe src="http://%[1]s%[2]s"></iframe><iframe src="http://%[1]s%[2]s?unprotected"></iframe>`, n.HTTP, path)
		want = append(want, "loot"+strings.NewReplacer("/", "-", ".", "-").Replace(path)+"-unprotected")
	}

	harness.WriteFile(t, filepath.Join(site, "frames.html"), frames)
	if _, copies := visit("/frames.html"); !slices.Equal(copies, want) {
		t.Errorf("copies %q, want only those of the controls, %q", copies, want)
	}
}
