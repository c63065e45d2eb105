package daemons

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
)

func TestEpochBeginsInTargetOfLink(t *testing.T) {
	dir, err := filepath.EvalSymlinks(t.TempDir())
	if err = errors.Join(err, os.Mkdir(dir+"/new", 0o700), os.Symlink("new", dir+"/current")); err != nil {
		t.Fatal(err)
	}
	nodeDir, err := os.Readlink("/proc/self/cwd")
	if err != nil {
		t.Fatal(err)
	}

	for _, tt := range []struct{ workDir, pidfile, want string }{
		{"", "", ""},
		{dir + "/current", "", dir + "/new"},
		{dir + "/current", "/run/app.pid", dir + "/new"},
		{dir + "/current", "app.pid", nodeDir},
		{dir + "/missing", "", nodeDir},
	} {
		if got := epochDir(&Spec{WorkDir: tt.workDir, Daemons: []Daemon{{Pidfile: tt.pidfile}}}); got != tt.want {
			t.Errorf("%+v: epochDir = %q", tt, got)
		}
	}
}
