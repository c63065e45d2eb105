//go:build integration

package webdav

import (
	"errors"
	"os"
	"path/filepath"
	"runtime"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/internal/testenv"
)

// A node that starts while no file can be created, as on a full disk, still reads properties from extended attributes
// and later stores new ones there.
func TestFailedProbeKeepsXattrProperties(t *testing.T) {
	s := newShare(t, Config{})
	s.writeFile("f", "F")
	if err := unix.Setxattr(filepath.Join(s.dir, "f"), "user.test", nil, 0); err != nil {
		testenv.SkipOrFail(t, "the file system does not support extended attributes: "+err.Error())
	}

	s.want(207, "PROPPATCH /dav/f\n\n"+setBody("p", "before"))
	if err := errors.Join(os.Chmod(filepath.Dir(s.dir), 0o755), os.Chmod(s.dir, 0o555)); err != nil {
		t.Fatal(err)
	}

	server, err := New(s.cfg, Deps{})
	if err != nil {
		t.Fatal(err)
	}

	s.Server = server
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	me := unix.Getuid()
	if me == 0 { // root ignores file permissions
		if err := unix.Setfsuid(65534); err != nil {
			t.Fatal(err)
		}
	}
	s.wantProp("/dav/f", "p", "before")
	if tree := s.mounts[0].tree; tree.probed {
		t.Error("test setup failed: the probe could create a file")
	}
	if err := errors.Join(unix.Setfsuid(me), os.Chmod(s.dir, 0o755)); err != nil {
		t.Fatal(err)
	}

	s.mounts[0].checked = time.Time{} // force a recheck
	s.want(207, "PROPPATCH /dav/f\n\n"+setBody("q", "after"))
	if !s.mounts[0].tree.probed {
		t.Error("the file system was not probed again")
	}
	wantFiles(t, s.dir, map[string]string{"f": "F"}) // no sidecar was created
}
