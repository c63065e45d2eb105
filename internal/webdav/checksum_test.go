package webdav

import (
	"net/http"
	"strings"
	"testing"
)

const (
	sha1OfABC = "SHA1:a9993e364706816aba3e25717850c26c9cd0d89d"
	md5OfABC  = "MD5:900150983cd24fb0d6963f7d28e17f72"
	bothOfABC = sha1OfABC + " " + md5OfABC
)

// checksumsOf returns the checksums property of a file, or "" if it has none.
func (s *testShare) checksumsOf(path string) string {
	s.t.Helper()
	body := s.want(http.StatusMultiStatus, "PROPFIND "+path+"\nDepth: 0\n\n"+`<propfind xmlns="DAV:" xmlns:oc="http://owncloud.org/ns"><prop><oc:checksums/></prop></propfind>`).Body.String()
	_, sums, _ := strings.Cut(body, `<x:checksums xmlns:x="http://owncloud.org/ns"><x:checksum>`)
	sums, _, _ = strings.Cut(sums, "</x:checksum></x:checksums>")
	return sums
}

func TestPutVerifiesAndStoresChecksums(t *testing.T) {
	s := newShare(t, Config{})
	for header, want := range map[string]string{
		sha1OfABC: bothOfABC, strings.ToLower(md5OfABC): bothOfABC, "ADLER32:024D0127": bothOfABC + " ADLER32:024d0127", bothOfABC: bothOfABC,
		"SHA3-256:00": "", "": "",
	} {
		w := s.do("PUT /dav/f\nOC-Checksum: " + header + "\n\nabc")
		first, _, _ := strings.Cut(want, " ")
		if got := w.Header().Get(checksumHeader); w.Code/100 != 2 || got != first || s.checksumsOf("/dav/f") != want || s.want(200, "GET /dav/f").Header().Get(checksumHeader) != first {
			t.Errorf("%q: status %d, header %q, property %q, want %q", header, w.Code, got, s.checksumsOf("/dav/f"), want)
		}
	}

	for _, urlErr := range []string{"SHA1:", "SHA1", md5OfABC + " " + strings.Replace(sha1OfABC, "a", "b", 1)} {
		s.want(400, "PUT /dav/f\nOC-Checksum: "+urlErr+"\n\nabc")
		s.want(400, "PUT /dav/new\nOC-Checksum: "+urlErr+"\n\nabc")
	}
	if files := s.files(); len(files) != 1 || files["f"] != "abc" {
		t.Errorf("remaining files: %q", files)
	}
}

// Checksums follow a file through COPY and MOVE, and are dropped when its content changes.
func TestChecksumsFollowFileContent(t *testing.T) {
	s := newShare(t, Config{})
	s.want(201, "PUT /dav/f\nOC-Checksum: "+sha1OfABC+"\n\nabc")
	s.want(207, "PROPPATCH /dav/f\n\n"+setBody("p", "v"))
	s.want(201, "COPY /dav/f\nDestination: /dav/copy")
	s.want(201, "MOVE /dav/f\nDestination: /dav/moved")

	for _, path := range []string{"/dav/copy", "/dav/moved"} {
		if got := s.checksumsOf(path); got != bothOfABC {
			t.Errorf("%s: %q, want %q", path, got, bothOfABC)
		}
	}

	s.writeFile("copy", "abd") // bypasses the server
	s.want(204, "PUT /dav/moved\n\nabd")
	for _, path := range []string{"/dav/copy", "/dav/moved"} {
		if got := s.checksumsOf(path); got != "" {
			t.Errorf("%s has stale checksums %q", path, got)
		}
	}
}
