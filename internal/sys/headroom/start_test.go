package headroom

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

func TestLauncherPassesOnCommandAndNothingElse(t *testing.T) {
	syscall.CloseOnExec(3) // if the test inherited this descriptor, only the launcher would replace it
	run := func(start func(*exec.Cmd) error) string {
		var out strings.Builder
		cmd := exec.Command("sh", "-c", `echo "$0" "$1"; pwd; env; cat; ls /proc/$$/fd; grep ^SigBlk /proc/self/status; exit 3`, "", "a b")
		cmd.Dir = "/"
		cmd.Env = []string{"PATH=" + os.Getenv("PATH"), "A=b c"}
		cmd.Stdin = strings.NewReader("input\n")
		cmd.Stdout = &out
		if err := start(cmd); err != nil {
			t.Fatal(err)
		}

		if err := cmd.Wait(); cmd.ProcessState.ExitCode() != 3 {
			t.Fatalf("Wait = %v, want exit code 3", err)
		}
		return out.String()
	}

	if got, want := run(launch), run((*exec.Cmd).Start); got != want {
		t.Errorf("the launched program sees\n%swant\n%s", got, want)
	}
}

func TestLauncherReportsFailedExec(t *testing.T) {
	missing := filepath.Join(t.TempDir(), "missing")
	want := exec.Command(missing).Start()
	if err := launch(exec.Command(missing)); !errors.Is(err, syscall.ENOENT) || err.Error() != want.Error() {
		t.Errorf("launch = %v, want %v", err, want)
	}
}
