//go:build integration

package daemons

import (
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/cohortd/cohort/internal/testenv"
)

// A state file with unlord hooks is synced, so that they run after a power failure. Others are not, because the sync
// would delay the start of an epoch.
func TestStateFileIsSyncedOnlyWithUnlordHooks(t *testing.T) {
	t.Parallel()
	for _, hooks := range [][]string{nil, {"true"}} {
		dir := t.TempDir()
		path := filepath.Join(dir, "x"+stateFileSuffix)
		n := stateFile{Token: newToken(), UnlordHooks: hooks}
		events := testenv.WatchDir(t, dir)
		if err := n.write(path); err != nil {
			t.Fatal(err)
		}

		// Syncing the directory shows as an open event without a name.
		if got, want := slices.Equal(events(), []string{"open x.guardian.new", "name x.guardian", "open "}), len(hooks) > 0; got != want {
			t.Errorf("hooks %q: the directory was synced: %v, want %v", hooks, got, want)
		}
		if err := os.Symlink(os.DevNull, path+".new"); err != nil { // fsync fails on /dev/null
			t.Fatal(err)
		}
		if err := n.write(path); (err != nil) != (len(hooks) > 0) {
			t.Errorf("hooks %q: write to a file that cannot be synced = %v", hooks, err)
		}
	}
}
