//go:build integration

package logger

import (
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/cohortd/cohort/internal/testenv"
)

// Config.Owner applies to a newly created file, but not to an existing file or symlink.
func TestOwnerAppliesOnlyToNewFiles(t *testing.T) {
	if os.Getuid() != 0 {
		testenv.SkipOrFail(t, "chown requires root")
	}
	dir := t.TempDir()
	old, link, path := filepath.Join(dir, "old"), filepath.Join(dir, "link"), filepath.Join(dir, "new")
	if err := errors.Join(os.WriteFile(old, nil, 0o600), os.Symlink(old, link)); err != nil {
		t.Fatal(err)
	}

	for name, want := range map[string]uint32{old: 0, link: 0, path: 65534} {
		open(t, name, Config{Owner: &Owner{UID: 65534, GID: -1}})
		if info, err := os.Stat(name); err != nil || info.Sys().(*syscall.Stat_t).Uid != want {
			t.Errorf("owner of %s = %+v, %v; want %d", name, info.Sys(), err, want)
		}
	}
}
