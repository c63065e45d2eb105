//go:build integration

package webdav

import (
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/cohortd/cohort/internal/testenv"
)

// Properties that uWSGI's plugin stored in extended attributes are readable, and are converted on the first change.
func TestUWSGIPropertiesAreImported(t *testing.T) {
	s := newShare(t, Config{})
	s.writeFile("f", "F")
	path := filepath.Join(s.dir, "f")
	if err := syscall.Setxattr(path, uwsgiAttr+"urn:x|p", []byte("a<b"), 0); err != nil {
		testenv.SkipOrFail(t, "the file system does not support extended attributes: "+err.Error())
	}

	if err := syscall.Setxattr(path, uwsgiAttr+"plain", []byte("v"), 0); err != nil {
		t.Fatal(err)
	}
	s.wantProp("/dav/f", "p", "a&lt;b")
	s.want(201, "COPY /dav/f\nDestination: /dav/g")
	s.wantProp("/dav/g", "p", "a&lt;b")
	s.want(207, "PROPPATCH /dav/f\n\n"+setBody("q", "new"))
	s.wantProp("/dav/f", "p", "a&lt;b")
	s.want(207, "PROPPATCH /dav/f\n\n"+strings.NewReplacer("D:set", "D:remove").Replace(setBody("p", "")))
	s.wantProp("/dav/f", "p", "")
	s.wantProp("/dav/f", "q", "new")
	if names := slices.Sorted(maps.Keys(s.files())); !slices.Equal(names, []string{"f", "g"}) {
		t.Errorf("files %q", names)
	}
}

// A MOVE between two file systems in one share falls back to a copy that preserves properties.
func TestMoveAcrossFileSystemsKeepsProperties(t *testing.T) {
	other, err := os.MkdirTemp("/dev/shm", "webdav-")
	if err != nil {
		testenv.SkipOrFail(t, "no second file system is available: "+err.Error())
	}
	defer os.RemoveAll(other)

	s := newShare(t, Config{Symlinks: linksFollow, Props: propsSidecar})
	s.writeFile("d/f", "F")
	s.writeFile("g", "G")
	if err := os.Symlink(other, filepath.Join(s.dir, "other")); err != nil {
		t.Fatal(err)
	}

	here, _ := os.Stat(s.dir)
	if existing, _ := os.Stat(other); here.Sys().(*syscall.Stat_t).Dev == existing.Sys().(*syscall.Stat_t).Dev {
		testenv.SkipOrFail(t, "no second file system is available")
	}
	for _, path := range []string{"/dav/d", "/dav/d/f", "/dav/g"} {
		s.want(207, "PROPPATCH "+path+"\n\n"+setBody("p", "of "+path))
	}

	s.want(201, "MOVE /dav/d\nDestination: /dav/other/d")
	s.want(201, "MOVE /dav/g\nDestination: /dav/other/g")
	s.want(201, "PUT /dav/h\n\nnew")
	s.want(204, "MOVE /dav/h\nDestination: /dav/other/d")
	s.wantProp("/dav/other/g", "p", "of /dav/g")
	s.wantProp("/dav/other/d", "p", "")
	if files := s.files(); len(files) != 1 || files["other"] == "" {
		t.Errorf("left behind: %q", files)
	}
}
