package cohort

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"
	"time"

	"golang.org/x/net/webdav"

	"github.com/cohortd/cohort/internal/testenv/memnet"
)

const exclusiveLock = `<lockinfo xmlns="DAV:"><lockscope><exclusive/></lockscope><locktype><write/></locktype></lockinfo>`

// countingFS is a custom file system that counts the files opened for writing.
type countingFS struct {
	webdav.FileSystem
	writes int
}

func (fs *countingFS) OpenFile(ctx context.Context, name string, flag int, perm os.FileMode) (webdav.File, error) {
	if flag&(os.O_WRONLY|os.O_RDWR) != 0 {
		fs.writes++
	}
	return fs.FileSystem.OpenFile(ctx, name, flag, perm)
}

// wantDAV sends "METHOD PATH" with pairs of header names and values, checks the status and returns the lock token.
func wantDAV(t *testing.T, h http.Handler, status int, request, body string, header ...string) string {
	t.Helper()
	method, path, _ := strings.Cut(request, " ")
	r := httptest.NewRequest(method, path, strings.NewReader(body))
	for i := 0; i < len(header); i += 2 {
		r.Header.Set(header[i], header[i+1])
	}
	w := httptest.NewRecorder()
	h.ServeHTTP(w, r)
	if w.Code != status {
		t.Errorf("%s %q: status %d, want %d", request, header, w.Code, status)
	}
	return w.Header().Get("Lock-Token")
}

func TestWebDAVLockOnOneNodeBlocksWriteOnAnother(t *testing.T) {
	fs := &countingFS{FileSystem: webdav.NewMemFS()}
	var handlers []http.Handler
	runCluster(t, func(_ int, n *Node) {
		handlers = append(handlers, &webdav.Handler{FileSystem: fs, LockSystem: n.WebDAVLockSystem("files")})
	}, func(_ *memnet.Net, all []*Node) {
		time.Sleep(30 * time.Second) // for the election
		a, b := handlers[0], handlers[1]
		wantDAV(t, b, 201, "PUT /f", "old")

		token := wantDAV(t, a, 200, "LOCK /f", exclusiveLock, "Timeout", "Second-60")
		writes := fs.writes
		wantDAV(t, b, 423, "PUT /f", "new")
		wantDAV(t, b, 423, "LOCK /f", exclusiveLock)
		wantDAV(t, b, 412, "PUT /f", "new", "If", "(<opaquelocktoken:unknown>)")
		if fs.writes != writes {
			t.Error("a blocked request opened the file for writing")
		}
		wantDAV(t, b, 201, "PUT /f", "new", "If", "("+token+")")

		// A refresh through the other node extends the lock, which then expires everywhere.
		wantDAV(t, b, 200, "LOCK /f", "", "If", "("+token+")", "Timeout", "Second-120")
		time.Sleep(90 * time.Second)
		wantDAV(t, a, 423, "PUT /f", "new")
		time.Sleep(60 * time.Second)
		wantDAV(t, a, 201, "PUT /f", "new")

		// A deep lock on the root covers every file of this name, and none of another name.
		token = wantDAV(t, a, 200, "LOCK /", exclusiveLock)
		wantDAV(t, b, 423, "PUT /g", "new")
		for _, name := range []string{"other", "files/sub", ""} {
			other := &webdav.Handler{FileSystem: webdav.NewMemFS(), LockSystem: all[1].WebDAVLockSystem(name)}
			wantDAV(t, other, 201, "PUT /g", "new")
			wantDAV(t, other, 409, "UNLOCK /", "", "Lock-Token", token)
		}

		wantDAV(t, b, 204, "UNLOCK /", "", "Lock-Token", token)
		wantDAV(t, a, 201, "PUT /g", "new")
	})
}

func TestWebDAVLockSystemOnStandaloneNode(t *testing.T) {
	var node *Node
	details := webdav.LockDetails{Root: "/f", Duration: time.Minute, ZeroDepth: true}
	client := startNode(t, "http-socket-modifier1 = 35\nwebdav-mount = /docs="+t.TempDir(), func(n *Node) {
		node = n
		if _, err := n.WebDAVLockSystem("files").Create(time.Now(), details); err == nil {
			t.Error("Create before Run succeeded, want an error")
		}
	})

	wantSharePut := func(status int) {
		t.Helper()
		req, err := http.NewRequest("PUT", "http://x/docs/f", strings.NewReader("text"))
		if err != nil {
			t.Fatal(err)
		}

		resp, err := client.Do(req)
		if err != nil {
			t.Fatal(err)
		}
		resp.Body.Close()
		if resp.StatusCode != status {
			t.Errorf("PUT to the share: status %d, want %d", resp.StatusCode, status)
		}
	}

	for _, want := range []error{nil, webdav.ErrLocked} {
		if _, err := node.WebDAVLockSystem("docs").Create(time.Now(), details); !errors.Is(err, want) {
			t.Errorf("Create = %v, want %v", err, want)
		}
	}

	wantSharePut(http.StatusCreated)
	if _, err := node.WebDAVLockSystem("/docs").Create(time.Now(), details); err != nil {
		t.Fatal(err)
	}
	wantSharePut(http.StatusLocked)
	if _, err := node.WebDAVLockSystem("/missing").Create(time.Now(), details); err == nil {
		t.Error("Create for an unknown share succeeded, want an error")
	}
}
