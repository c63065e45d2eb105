package node

import (
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"
)

func fetchFile(t *testing.T, site *httptest.Server, path string) (status int, body string) {
	t.Helper()
	resp, err := site.Client().Get(site.URL + path) // accepts gzip
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	if err != nil {
		t.Fatalf("GET %s: %v", path, err)
	}
	return resp.StatusCode, string(text)
}

func TestHandlersDoNotServeDataOrSecrets(t *testing.T) {
	for _, handler := range []string{
		"static-map = /f=.\nstatic-gzip-all = yes",
		"static-map = /f=.\nfileserve-mode = x-sendfile",
		"mount = /f=static:.",
		"route = ^/f/(.*) static:$1",
		"route = ^/f/(.*) sendfile:filename=$1",
		"route = ^/f/(.*) cgihelper:/bin/true $1",
	} {
		t.Run(handler, func(t *testing.T) {
			n, err := newSiteNode(t, handler)
			if err != nil {
				t.Fatal(err)
			}

			site := httptest.NewServer(n.Handler())
			defer site.Close()
			// Secret files can be created and replaced while the node runs.
			for _, name := range []string{"later", "auth/users"} {
				if err := os.WriteFile("new", []byte("# PRIVATE"), 0o600); err != nil {
					t.Fatal(err)
				}
				if err := os.Rename("new", name); err != nil {
					t.Fatal(err)
				}
			}

			if status, body := fetchFile(t, site, "/f/www/public"); status == http.StatusNotFound || strings.Contains(body, "PRIVATE") {
				t.Errorf("GET of a public file = %d %q", status, body)
			}
			for name := range strings.FieldsSeq(`node.ini conf/more.ini tokens word hard radius ldap auth/users later certs/a.key env/PASSWORD
				cohort-data/n1/raft/log cohort-data/n2/id www/data/raft/log www/link`) {
				if status, _ := fetchFile(t, site, "/f/"+name); status != http.StatusNotFound {
					t.Errorf("GET %s = %d, want 404", name, status)
				}
			}
		})
	}
}

func TestListingOmitsDataAndSecrets(t *testing.T) {
	n, err := newSiteNode(t, "route = ^/f/(.*) xmldir:./$1")
	if err != nil {
		t.Fatal(err)
	}
	site := httptest.NewServer(n.Handler())
	defer site.Close()
	if _, body := fetchFile(t, site, "/f/"); !strings.Contains(body, ">www<") || strings.Contains(body, "tokens") || strings.Contains(body, "cohort-data") {
		t.Errorf("listing = %s, want www but no data or secrets", body)
	}
	if status, _ := fetchFile(t, site, "/f/www/data/raft"); status != http.StatusNotFound {
		t.Errorf("listing of the data directory = %d, want 404", status)
	}
}

func TestShareOverlappingDataOrSecretsIsAnError(t *testing.T) {
	for _, dir := range []string{".", "www/up", "conf", "auth", "certs", "www/data/raft", "www\ndata = www/new/data"} {
		if _, err := newSiteNode(t, "webdav-mount = /dav="+dir); err == nil || !strings.Contains(err.Error(), "node.ini:12: webdav-mount: the share") {
			t.Errorf("share %q: error = %v, want one about the overlap", dir, err)
		}
	}
}

func TestShareDoesNotFollowSymlinksToDataOrSecrets(t *testing.T) {
	n, err := newSiteNode(t, "webdav-mount = /dav=www\nwebdav-symlinks = follow\nhttp-socket-modifier1 = 35")
	if err != nil {
		t.Fatal(err)
	}
	site := httptest.NewServer(n.Handler())
	defer site.Close()
	for name, want := range map[string]int{"": 200, "public": 200, "up/www/public": 200, "link": 403, "data/raft/log": 403, "up/auth/": 403, "up/certs/a.key": 403} {
		if status, _ := fetchFile(t, site, "/dav/"+name); status != want {
			t.Errorf("GET %s = %d, want %d", name, status, want)
		}
	}
}
