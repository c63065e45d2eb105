package webdav

import (
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// These tests replay the requests of file managers that cannot run on Linux, as documented by their vendors and by
// other server authors. Each step must get the response that the client needs in order to continue.

// Windows creates an empty file, locks it, sets its times, writes it, sets its times again and unlocks it (MS-WDV,
// MS-WDVME). If any property is rejected, it warns the user that the file may be lost.
func TestWindowsClientSequenceSucceeds(t *testing.T) {
	s := newShare(t, Config{})
	for _, path := range []string{"/dav", "/dav/"} {
		w := s.want(200, "OPTIONS "+path+"\nTranslate: f")
		if !strings.Contains(w.Header().Get("Dav"), "2") || w.Header().Get("Ms-Author-Via") != "DAV" {
			t.Errorf("OPTIONS %s: %v; without class 2 and MS-Author-Via it is read-only, or no share at all", path, w.Header())
		}
	}

	s.want(207, "PROPFIND /dav\nDepth: 0\nTranslate: f\nContent-Length: 0")
	s.want(207, "PROPFIND /dav\nDepth: 1\nTranslate: f\nContent-Length: 0")
	s.want(404, "PROPFIND /dav/new%20one.txt\nDepth: 0\nTranslate: f")
	s.want(201, "PUT /dav/new%20one.txt\nTranslate: f\nContent-Length: 0")

	lock := s.want(200, "LOCK /dav/new%20one.txt\nTimeout: Second-3600\nTranslate: f\nContent-Type: text/xml; charset=\"utf-8\"\n\n"+
		`<?xml version="1.0" encoding="utf-8" ?><D:lockinfo xmlns:D="DAV:"><D:lockscope><D:exclusive/></D:lockscope><D:locktype><D:write/></D:locktype>`+
		`<D:owner><D:href>DESK\ann</D:href></D:owner></D:lockinfo>`)
	token := lock.Header().Get("Lock-Token")
	held := "\nTranslate: f\nIf: (" + token + ")"
	times := "PROPPATCH /dav/new%20one.txt" + held + "\n\n" + `<?xml version="1.0" encoding="utf-8" ?>` +
		`<D:propertyupdate xmlns:D="DAV:" xmlns:Z="urn:schemas-microsoft-com:"><D:set><D:prop><Z:Win32CreationTime>Sat, 01 Aug 2026 10:00:00 GMT</Z:Win32CreationTime>` +
		`<Z:Win32LastAccessTime>Sun, 02 Aug 2026 10:00:00 GMT</Z:Win32LastAccessTime><Z:Win32LastModifiedTime>Mon, 03 Aug 2026 10:00:00 GMT</Z:Win32LastModifiedTime>` +
		`<Z:Win32FileAttributes>00000020</Z:Win32FileAttributes></D:prop></D:set></D:propertyupdate>`

	for _, content := range []string{"", "hello"} {
		if content != "" {
			s.want(200, "HEAD /dav/new%20one.txt"+held)
			s.want(204, "PUT /dav/new%20one.txt"+held+"\n\n"+content)
		}
		if body := s.want(207, times).Body.String(); strings.Count(body, "HTTP/1.1 ") != strings.Count(body, "HTTP/1.1 200") {
			t.Errorf("a property was rejected: %s", body)
		}
	}

	if w := s.do("PUT /dav/new%20one.txt\nTranslate: f\n\nother"); w.Code != http.StatusLocked {
		t.Errorf("without the lock: %d, want 423", w.Code)
	}
	s.want(204, "UNLOCK /dav/new%20one.txt\nTranslate: f\nLock-Token: "+token)
	s.want(201, "MOVE /dav/new%20one.txt\nTranslate: f\nOverwrite: F\nDestination: http://example.com/dav/b%C3%BCro.txt")

	info, err := os.Stat(filepath.Join(s.dir, "büro.txt"))
	if err != nil || info.Size() != 5 || info.ModTime().Unix() != time.Date(2026, 8, 3, 10, 0, 0, 0, time.UTC).Unix() {
		t.Errorf("the file is %v, %v, want 5 bytes of 3 August", info, err)
	}
	if body := s.want(207, "PROPFIND /dav/b%C3%BCro.txt\nDepth: 0").Body.String(); !strings.Contains(body, "00000020") {
		t.Errorf("Win32FileAttributes was lost: %s", body)
	}
}

// The macOS Finder queries free space, locks before writing, sends chunked bodies with X-Expected-Entity-Length, and
// stores metadata in a second file with the prefix "._".
func TestFinderClientSequenceSucceeds(t *testing.T) {
	s := newShare(t, Config{})
	if w := s.want(200, "OPTIONS /dav/"); !strings.Contains(w.Header().Get("Dav"), "2") {
		t.Errorf("OPTIONS: %v; without class 2 it mounts read-only", w.Header())
	}

	body := s.want(207, "PROPFIND /dav/\nDepth: 0\n\n"+`<?xml version="1.0" encoding="utf-8"?>
<D:propfind xmlns:D="DAV:"><D:prop><D:quota-available-bytes/><D:quota-used-bytes/><D:quota/><D:quotaused/></D:prop></D:propfind>`).Body.String()
	if !strings.Contains(body, "quota-available-bytes>") {
		t.Errorf("quota-available-bytes is missing: %s", body)
	}
	s.want(404, "PROPFIND /dav/._f\nDepth: 0")

	for _, name := range []string{"f", "._f"} {
		s.want(201, "PUT /dav/"+name+"\nContent-Length: 0")
		w := s.want(200, "LOCK /dav/"+name+"\nDepth: 0\nTimeout: Second-600\n\n"+`<?xml version="1.0" encoding="utf-8"?>
<D:lockinfo xmlns:D="DAV:"><D:lockscope><D:exclusive/></D:lockscope><D:locktype><D:write/></D:locktype><D:owner><D:href>http://www.apple.com/webdav_fs/</D:href></D:owner></D:lockinfo>`)
		held := "\nIf: (" + w.Header().Get("Lock-Token") + ")"
		s.want(204, "PUT /dav/"+name+held+"\nTransfer-Encoding: chunked\nX-Expected-Entity-Length: 5\n\nhello")
		s.want(200, "LOCK /dav/"+name+held+"\nTimeout: Second-600") // refreshed while the file is open
		s.want(204, "UNLOCK /dav/"+name+"\nLock-Token: "+w.Header().Get("Lock-Token"))
	}

	s.want(201, "MOVE /dav/f\nDestination: http://example.com/dav/g\nOverwrite: T")
	wantFiles(t, s.dir, map[string]string{"g": "hello", "._f": "hello"})
}
