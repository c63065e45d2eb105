//go:build integration

package daemons

import (
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/cohortd/cohort/internal/testenv"
)

// What is to be undone after a power loss waits for the disk. Nothing else does: a lordship waits for it.
func TestStateFileIsSyncedOnlyWithUnlordHooks(t *testing.T) {
	t.Parallel()
	for _, hooks := range [][]string{nil, {"true"}} {
		dir := t.TempDir()
		path := filepath.Join(dir, "x"+stateFileSuffix)
		n := stateFile{Token: newToken(), UnlordHooks: hooks}
		events := testenv.Told(t, dir)
		if err := n.write(path); err != nil {
			t.Fatal(err)
		}
		// The directory is opened, without a name, for its sync.
		if got, want := slices.Equal(events(), []string{"open x.guardian.new", "name x.guardian", "open "}), len(hooks) > 0; got != want {
			t.Errorf("hooks %q: the directory was synced: %v, want %v", hooks, got, want)
		}
		if err := os.Symlink(os.DevNull, path+".new"); err != nil { // which cannot be synced
			t.Fatal(err)
		}
		if err := n.write(path); (err != nil) != (len(hooks) > 0) {
			t.Errorf("hooks %q: written to what cannot be synced: %v", hooks, err)
		}
	}
}
