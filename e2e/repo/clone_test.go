//go:build integration

package repo

import (
	"os/exec"
	"testing"

	"github.com/cohortd/cohort/internal/testenv"
)

// Git for Windows converts line endings by default, which breaks the scripts that build the image.
func TestCheckoutWithAutoCRLFChangesNoFile(t *testing.T) {
	testenv.RequireProgram(t, "git")
	if exec.Command("git", "rev-parse", "HEAD").Run() != nil {
		t.Skip("the source is not in a Git repository")
	}

	cmd := exec.Command("bash", "-ec", `
		git -c core.autocrlf=true checkout-index --all --prefix="$0/"
		diff <(git ls-files --format='%(objectname)') <(git ls-files | sed "s|^|$0/|" | git hash-object --no-filters --stdin-paths)`, t.TempDir())
	cmd.Dir = "../.."
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Errorf("files differ from those in the repository: %v\n%.500s", err, out)
	}
}
