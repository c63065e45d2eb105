package webdav

import (
	"maps"
	"os"
	"path/filepath"
	"testing"
)

// symlink creates a symlink directly, bypassing the server.
func (s *testShare) symlink(target, name string) {
	s.t.Helper()
	if err := os.Symlink(target, filepath.Join(s.dir, name)); err != nil {
		s.t.Fatal(err)
	}
}

// COPY and MOVE are rejected, and change nothing, if a symlink makes the source and destination overlap.
func TestCopyMoveRejectsOverlapThroughSymlink(t *testing.T) {
	for _, links := range []string{linksInside, linksFollow} {
		s := newShare(t, Config{Symlinks: links})
		s.writeFile("2024/report", "R")
		s.symlink("2024", "current")
		s.symlink("2024/report", "last")
		before := s.files()

		for _, method := range []string{"MOVE ", "COPY "} {
			for _, reservation := range []string{
				"/dav/current/report\nDestination: /dav/2024/report", "/dav/2024/report\nDestination: /dav/current/report", "/dav/current/\nDestination: /dav/2024/",
				"/dav/last\nDestination: /dav/2024/report", "/dav/last\nDestination: /dav/2024", "/dav/current/report\nDestination: /dav/2024", "/dav/2024\nDestination: /dav/current/2024",
			} {
				s.want(403, method+reservation)
				if files := s.files(); !maps.Equal(files, before) {
					t.Fatalf("links %s: %s%s leaves %q of %q", links, method, reservation, files, before)
				}
			}
		}

		s.want(204, "MOVE /dav/2024/report\nDestination: /dav/last")
		if files := s.files(); files["last"] != "R" {
			t.Errorf("links %s: after moving a file over a symlink to it: %q", links, files)
		}
	}
}

// Hard links are separate resources to a client: COPY keeps both names and MOVE removes the source.
func TestCopyMoveBetweenHardLinks(t *testing.T) {
	s := newShare(t, Config{})
	s.writeFile("a", "A")
	for _, name := range []string{"A", "b"} {
		if err := os.Link(filepath.Join(s.dir, "a"), filepath.Join(s.dir, name)); err != nil {
			t.Fatal(err)
		}
	}

	s.want(204, "MOVE /dav/a\nDestination: /dav/A")
	wantFiles(t, s.dir, map[string]string{"A": "A", "b": "A"})
	s.want(204, "COPY /dav/A\nDestination: /dav/b")
	wantFiles(t, s.dir, map[string]string{"A": "A", "b": "A"})
	s.want(204, "MOVE /dav/A\nDestination: /dav/b")
	wantFiles(t, s.dir, map[string]string{"b": "A"})
}

// When all symlinks are followed, a client cannot retarget a relative symlink by moving it to another directory.
func TestCopyMoveCannotRetargetRelativeSymlink(t *testing.T) {
	s := newShare(t, Config{Symlinks: linksFollow})
	s.writeFile("a/b/f", "F")
	s.writeFile("c/g", "G")
	s.symlink("..", "a/up")
	s.symlink("../..", "a/b/top")
	s.symlink("b/f", "a/file")
	s.symlink(s.dir, "a/b/whole")
	s.symlink("../g", "c/nowhere")
	before := s.files()

	for _, request := range []string{
		"MOVE /dav/a/up\nDestination: /dav/up", "COPY /dav/a/up\nDestination: /dav/up", "MOVE /dav/a/b\nDestination: /dav/b", "COPY /dav/a/b\nDestination: /dav/c/b",
		"MOVE /dav/a\nDestination: /dav/c/a", "MOVE /dav/a/file\nDestination: /dav/file",
	} {
		s.want(403, request)
	}

	if files := s.files(); !maps.Equal(files, before) {
		t.Errorf("files %q, want %q", files, before)
	}
	s.want(201, "MOVE /dav/a/b/whole\nDestination: /dav/whole")
	s.want(201, "MOVE /dav/a/up\nDestination: /dav/a/above")
	s.want(201, "MOVE /dav/a\nDestination: /dav/d")
	s.want(201, "COPY /dav/d/b\nDepth: 0\nDestination: /dav/e")
}

func TestLinkEscapes(t *testing.T) {
	for _, tt := range []struct {
		target string
		depth  int
		want   bool
	}{
		{"/a", -1, false},
		{"f", -1, true},
		{"f", 0, false},
		{"./f/", 0, false},
		{"..", 0, true},
		{"../f", 1, false},
		{"../../f", 1, true},
		{"link/../f", 0, true},
		{"link/../f", 5, true},
		{"../../t/f", 1, true},
	} {
		if got := linkEscapes(tt.target, tt.depth); got != tt.want {
			t.Errorf("linkEscapes(%q, %d) = %v, want %v", tt.target, tt.depth, got, tt.want)
		}
	}
}
