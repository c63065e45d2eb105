package webdav

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"golang.org/x/net/webdav"
)

// A golang.org/x/net/webdav Handler and a share that serve the same files see each other's locks.
func TestLockSystemSharesLocksWithServer(t *testing.T) {
	s := newShare(t, Config{})
	locks, err := s.LockSystem("/dav/")
	if err != nil {
		t.Fatal(err)
	}

	handler := &webdav.Handler{Prefix: "/dav", FileSystem: webdav.Dir(s.dir), LockSystem: locks}
	viaHandler := func(want int, request string) (token string) {
		t.Helper()
		header, body, _ := strings.Cut(request, "\n\n")
		lines := strings.Split(header, "\n")
		method, path, _ := strings.Cut(lines[0], " ")
		r := httptest.NewRequest(method, path, strings.NewReader(body))
		for _, line := range lines[1:] {
			name, value, _ := strings.Cut(line, ": ")
			r.Header.Set(name, value)
		}

		w := httptest.NewRecorder()
		handler.ServeHTTP(w, r)
		if w.Code != want {
			t.Errorf("x/net: %s: status %d, want %d: %s", strings.ReplaceAll(request, "\n", " | "), w.Code, want, w.Body)
		}
		return w.Header().Get("Lock-Token")
	}
	lock := strings.ReplaceAll(lockBody("exclusive"), "me", "<who>me</who>")

	viaHandler(201, "PUT /dav/a\n\nx")
	ours := s.lock("/dav/a", "exclusive", "0")
	viaHandler(423, "PUT /dav/a\n\nx")
	viaHandler(423, "LOCK /dav/a\n\n"+lock)
	viaHandler(412, "PUT /dav/a\nIf: (<opaquelocktoken:none>)\n\nx")
	viaHandler(201, "PUT /dav/a\nIf: ("+ours+")\n\nx")
	viaHandler(200, "LOCK /dav/a\nTimeout: Second-9\nIf: ("+ours+")")
	viaHandler(204, "UNLOCK /dav/a\nLock-Token: "+ours)
	viaHandler(409, "UNLOCK /dav/a\nLock-Token: "+ours)
	s.want(204, "PUT /dav/a\n\nx")

	viaHandler(201, "MKCOL /dav/d")
	token := viaHandler(200, "LOCK /dav/d\n\n"+lock)
	s.want(423, "PUT /dav/d/new\n\nx")
	s.want(201, "PUT /dav/d/new\nIf: </dav/d> ("+token+")\n\nx")
	if body := s.want(207, "PROPFIND /dav/d\nDepth: 0").Body.String(); !strings.Contains(body, "<who>me</who>") || !strings.Contains(body, "<D:lockroot><D:href>/dav/d</D:href>") {
		t.Errorf("lockdiscovery: %s", body)
	}
	s.want(204, "UNLOCK /dav/d\nLock-Token: "+token)
	viaHandler(412, "LOCK /dav/d\nIf: ("+token+")")

	won := countConcurrent(8, func(i int) bool {
		if i%2 == 0 {
			return s.do("LOCK /dav/a\n\n"+lock).Code == http.StatusOK
		}
		_, err := locks.Create(time.Now(), webdav.LockDetails{Root: "/a", Duration: -1, ZeroDepth: true})
		return err == nil
	})

	if won != 1 {
		t.Errorf("%d exclusive locks granted on one file, want 1", won)
	}
	if _, err := s.LockSystem("/other"); err == nil {
		t.Error("LockSystem succeeded for an unknown prefix")
	}
	if _, err := s.LockSystem("/dav/d"); err == nil {
		t.Error("LockSystem succeeded for a path inside a share")
	}
}
