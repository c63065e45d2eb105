//go:build integration

package pathutil

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"testing"

	"github.com/cohortd/cohort/internal/testenv"
)

func TestProtectedContainsFilesOfOtherMountNamespace(t *testing.T) {
	t.Chdir(t.TempDir())
	var p Protected
	p.Add("data")

	cmd := exec.CommandContext(t.Context(), "unshare", "-Urm", "sh", "-ec", `mkdir -p data proc share/mnt; touch data/key data/old
		mount --bind data share/mnt; mount --rbind /proc proc; exec 3<share/mnt/old; rm data/old; echo; exec sleep 60`)
	ready, err := cmd.StdoutPipe()
	if err := errors.Join(err, cmd.Start()); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { cmd.Wait() })
	if _, err := ready.Read(make([]byte, 1)); err != nil {
		testenv.SkipOrFail(t, "requires user namespaces")
	}

	// With this link, the location that the kernel reports leads to the same file in both namespaces.
	process := fmt.Sprintf("/proc/%d/", cmd.Process.Pid)
	if err := os.Symlink(process+"cwd/share/mnt/key", "share/mnt/key"); err != nil {
		t.Fatal(err)
	}

	for _, name := range []string{"cwd/share", "cwd/share/mnt/key", "cwd/proc/self/environ", "fd/3"} {
		if !p.ContainsPath(process + name) {
			t.Errorf("%s is not protected", name)
		}
	}
	for _, path := range []string{"share", os.DevNull} {
		if p.ContainsPath(path) {
			t.Errorf("%s is protected", path)
		}
	}
}
