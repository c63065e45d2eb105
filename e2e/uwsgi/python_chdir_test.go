//go:build integration

package uwsgi

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/cohortd/cohort/e2e/internal/harness"
)

func TestChdir2AppliesAfterApplicationIsLoaded(t *testing.T) {
	underEachWSGIServer(t, func(t *testing.T, n *wsgiNode, server string) {
		harness.WriteFile(t, filepath.Join(n.Dir, "cwd.py"), `import os
loaded_in = os.getcwd()
def application(environ, start_response):
    start_response("200 OK", [])
    return [os.path.relpath(os.getcwd(), loaded_in).encode()]
`)

		harness.WriteFile(t, filepath.Join(n.Dir, "cwd.ini"), "[uwsgi]\nwsgi-file = cwd.py\nchdir2 = lib\nmaster-fifo = fifo\n")
		n.run("cwd.ini", "--wsgi-server", server)
		n.expect(n.request("/", nil), "200 lib")
		if _, err := os.Stat(filepath.Join(n.Dir, "fifo")); err != nil {
			t.Error(err)
		}
	})
}
