//go:build integration

package e2e

import (
	"os"
	"path/filepath"
	"testing"
)

func TestChdir2AppliesAfterApplicationIsLoaded(t *testing.T) {
	underEachWSGIServer(t, func(t *testing.T, n *wsgiNode, server string) {
		writeFile(t, filepath.Join(n.dir, "cwd.py"), `import os
loaded_in = os.getcwd()
def application(environ, start_response):
    start_response("200 OK", [])
    return [os.path.relpath(os.getcwd(), loaded_in).encode()]
`)

		writeFile(t, filepath.Join(n.dir, "cwd.ini"), "[uwsgi]\nwsgi-file = cwd.py\nchdir2 = lib\nmaster-fifo = fifo\n")
		n.run("cwd.ini", "--wsgi-server", server)
		n.expect(n.request("/", nil), "200 lib")
		if _, err := os.Stat(filepath.Join(n.dir, "fifo")); err != nil {
			t.Error(err)
		}
	})
}
