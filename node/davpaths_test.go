package node

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cohortd/cohort/internal/config"
	"github.com/cohortd/cohort/internal/gateway/gatewaytest"
)

// davStep is a WebDAV request, as for simMachine.dav, and the status that it must get.
type davStep struct {
	status  int
	request string
}

// runDAVSteps serves files with the configuration in lines, in which DIR is their directory. It sends the requests, and
// returns that directory.
func runDAVSteps(t *testing.T, files map[string]string, lines string, steps []davStep) string {
	dir := gatewaytest.WriteTree(t, files)
	path := filepath.Join(t.TempDir(), "node.ini")
	text := "[cohort]\nwebdav-sync = none\n" + strings.ReplaceAll(lines, "DIR", dir) + "\nroute-run = setmodifier1:35\n"
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}

	loaded, err := config.Load(path, nil, os.LookupEnv)
	if err != nil {
		t.Fatal(err)
	}

	runSim(t, func(w *simCluster) {
		w.rules = func(cfg *config.Config) {
			cfg.Rules = loaded.Rules
			cfg.WebDAV = loaded.WebDAV
		}
		m := w.startReady(3)[0]
		for _, step := range steps {
			w.wantDAV(m, step.status, step.request)
		}
	})
	return dir
}

// Without (?-i), the rule would itself deny the paths with a final slash.
func TestDAVFileNameWithFinalSlashOpensNoFile(t *testing.T) {
	const patch = `<propertyupdate xmlns="DAV:"><set><prop><p xmlns="urn:x">v</p></prop></set></propertyupdate>`
	files := map[string]string{"dump.sql": "secret", "a": "a", "d/b": "b", "dangling.sql": "-> none"}
	dir := runDAVSteps(t, files, "webdav-mount = /dav=DIR\nroute = (?-i)\\.sql$ return:403", []davStep{
		{403, "GET /dav/dump.sql"},
		{404, "GET /dav/dump.sql/"},
		{404, "OPTIONS /dav/dump.sql/"},
		{404, "PROPFIND /dav/dump.sql/\nDepth: 0"},
		{404, "PROPPATCH /dav/dump.sql/\n\n" + patch},
		{404, "COPY /dav/dump.sql/\nDestination: /dav/copy"},
		{409, "PUT /dav/dump.sql/\n\nx"},
		{405, "MKCOL /dav/dump.sql/"},
		{403, "COPY /dav/a\nDestination: /dav/dump.sql/"},
		{409, "COPY /dav/d/\nDestination: /dav/dump.sql/"},
		{403, "COPY /dav/a\nDestination: /dav/new.sql/"},
		{409, "COPY /dav/a\nDestination: /dav/d/b/"},
		{409, "COPY /dav/a\nDestination: /dav/new/"},
		{404, "MOVE /dav/dump.sql//\nDestination: /dav/moved"},
		{404, "DELETE /dav/dump.sql/"},
		{404, "DELETE /dav/dangling.sql/"},
		{404, "LOCK /dav/dump.sql/\n\n" + davLockInfo},

		// A collection has both spellings.
		{201, "COPY /dav/d\nDestination: /dav/e/"},
		{201, "MOVE /dav/e/\nDestination: /dav/f"},
		{204, "DELETE /dav/f/"},
	})

	if got, err := os.ReadFile(filepath.Join(dir, "dump.sql")); string(got) != "secret" {
		t.Errorf("dump.sql contains %q, %v", got, err)
	}
}

func TestDAVShareIsNotReachedThroughOuterShare(t *testing.T) {
	files := map[string]string{"a": "a", "in/pub/a.txt": "a", "in/private/s": "s", "disk/other/o": "o", "url/u": "u", "input/i": "i"}
	runDAVSteps(t, files, `webdav-mount = /docs=DIR
webdav-mount = /docs/in/pub=DIR/in/pub
webdav-mount = /docs/in/private=DIR/in/private
webdav-mount = /docs/url/other=DIR/disk/other
webdav-readonly = /docs/in/pub
route = ^/docs/in/private return:403`, []davStep{
		{403, "PUT /docs/in/pub/a.txt\n\nx"},
		{403, "PUT /docs/in//pub/a.txt\n\nx"},
		{200, "GET /docs//in///pub/a.txt"},
		{403, "GET /docs//in/private/s"},
		{403, "GET http://example.com//docs/in/private/s"},
		{502, "COPY /docs/a\nDestination: /docs/in//pub/a.txt"},
		{403, "COPY /docs/in\nDestination: /docs/copy"},
		{403, "LOCK /docs/\n\n" + davLockInfo},

		// The first collection contains a share only by URL, and the others only by directory.
		{403, "MOVE /docs/url\nDestination: /docs/moved1"},
		{403, "MOVE /docs/disk/other\nDestination: /docs/moved2"},
		{403, "DELETE /docs/disk/"},

		{403, "COPY /docs/a\nDestination: /docs/in"},
		{403, "DELETE /docs/in"},
		{204, "DELETE /docs/input"},
		{201, "PUT /docs/in/new\n\nx"},
	})
}

func TestDAVUserCannotMoveLinkIntoAnotherHome(t *testing.T) {
	files := map[string]string{"users/bob/secret": "s", "users/ann/bob/secret": "own", "users/ann/a/link": "-> ../bob", "users/ann/d/f": "f", "users/ann/d/link": "-> f"}
	runDAVSteps(t, files, "webdav-mount = DIR\nwebdav-principal-base = /users/\nroute-run = setuser:ann", []davStep{
		{200, "GET /users/ann/a/link/secret"},
		{403, "COPY /users/ann/a/link\nDestination: /users/ann/copy"},
		{403, "MOVE /users/ann/a/link\nDestination: /users/ann/link"},
		{404, "GET /users/ann/link/secret"},
		{201, "MOVE /users/ann/d\nDestination: /users/ann/a/d"},
		{200, "GET /users/ann/a/d/link"},
	})
}

func TestDAVCollectionWithoutFinalSlashKeepsItsRules(t *testing.T) {
	files := map[string]string{"private/s": "s", "inner/i": "i", "public/p": "p", "file": "f"}
	runDAVSteps(t, files, `webdav-mount = /docs=DIR
webdav-mount = /docs/inner=DIR/inner
route = ^/docs/(private|inner|new|file)/ basicauth:Shares,ann:secret`, []davStep{
		{401, "GET /docs/private"},
		{401, "PROPFIND /docs/inner\nDepth: 1"},
		{401, "COPY /docs/private\nDestination: /docs/copy"},
		{401, "MKCOL /docs/new"},
		{207, "PROPFIND /docs/inner\nDepth: 1\nAuthorization: Basic YW5uOnNlY3JldA=="},
		{207, "PROPFIND /docs/public\nDepth: 1"},
		{200, "GET /docs/file"},
	})
}
