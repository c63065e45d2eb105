//go:build integration

package gateway

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/internal/testenv"
)

// TestUWSGICardDAVConfigWorksWithVdirsyncer runs the configuration that uWSGI documents for its webdav plugin, with
// other paths and names. A client that knows only the server address discovers its user's address books and creates
// one. Against uWSGI the client discovered every directory and could not store a card twice.
func TestUWSGICardDAVConfigWorksWithVdirsyncer(t *testing.T) {
	t.Parallel()
	vdirsyncer := testenv.RequireProgram(t, "vdirsyncer")
	dir, work := t.TempDir(), t.TempDir()
	c := harness.NewCluster(t, 1, fmt.Sprintf(`[uwsgi]
plugin = webdav
http-socket-modifier1 = 35
route-run = basicauth:Books,ann:secret
webdav-add-option = addressbook
webdav-principal-base = /principals/users/
webdav-add-prop-href = urn:ietf:params:xml:ns:carddav addressbook-home-set /principals/users/ann
webdav-add-rtype-collection-prop = urn:ietf:params:xml:ns:carddav addressbook
webdav-mount = %s
`, dir), nil)

	c.StartAll()
	c.WaitReady()
	n := c.Nodes[0]
	if err := os.MkdirAll(filepath.Join(work, "here", "people"), 0o755); err != nil {
		t.Fatal(err)
	}

	harness.WriteFile(t, filepath.Join(work, "config"), fmt.Sprintf(`[general]
status_path = "%[1]s/status"

[pair both]
a = "here"
b = "there"
collections = ["from a", "from b"]

[storage here]
type = "filesystem"
path = "%[1]s/here"
fileext = ".vcf"

[storage there]
type = "carddav"
url = "http://%[2]s/"
username = "ann"
password = "secret"
`, work, n.HTTP))

	run := func(command string) {
		t.Helper()
		cmd := exec.Command(vdirsyncer, "-c", filepath.Join(work, "config"), "-vDEBUG", command)
		cmd.Env = append(os.Environ(), "HOME="+work, "LC_ALL=C.UTF-8")
		cmd.Stdin = strings.NewReader(strings.Repeat("y\n", 20))
		if output, err := cmd.CombinedOutput(); err != nil || strings.Contains(string(output), "error:") {
			t.Fatalf("vdirsyncer %s: %v:\n%s", command, err, output)
		}
	}

	run("discover")
	card := filepath.Join(work, "here", "people", "bob.vcf")
	for _, name := range []string{"Bob", "Bobby"} { // create, then update
		harness.WriteFile(t, card, "BEGIN:VCARD\r\nVERSION:3.0\r\nUID:bob\r\nFN:"+name+"\r\nEND:VCARD\r\n")
		run("sync")
		stored, err := filepath.Glob(filepath.Join(dir, "principals", "users", "ann", "people", "*.vcf"))
		if err != nil || len(stored) != 1 {
			t.Fatalf("stored cards = %q (%v), want one", stored, err)
		}
		if data, err := os.ReadFile(stored[0]); err != nil || !strings.Contains(string(data), "FN:"+name+"\r\n") {
			t.Errorf("stored card = %q (%v), want the name %s", data, err, name)
		}
	}

	if top, err := os.ReadDir(dir); err != nil || len(top) != 1 {
		t.Errorf("share contains %v (%v), want only principals", top, err)
	}
}
