//go:build integration

package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cohortd/cohort/internal/testenv"
)

func TestUserVariablesKeepValuesOfStart(t *testing.T) {
	if os.Getuid() != 0 {
		testenv.SkipOrFail(t, "switching users requires root")
	}

	program, err := os.ReadFile(testenv.RequireProgram(t, "cohort"))
	if err != nil {
		t.Fatal(err)
	}

	dir := t.TempDir()
	for _, path := range []string{filepath.Dir(dir), dir} {
		if err := os.Chmod(path, 0o755); err != nil {
			t.Fatal(err)
		}
	}
	write := func(name, text string) {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	configure := func(step string) {
		write("node.ini", "[cohort]\nnode = one\ndata = data\nuid = nobody\n"+
			"attach-daemon = echo "+step+" %u %U %g %G $COHORT_STARTED_AS >data/said; exec sleep 1000\n")
	}
	run := func(command string) string {
		out, err := exec.Command(filepath.Join(dir, "cohort"), command, "--data", filepath.Join(dir, "data")).CombinedOutput()
		if err != nil {
			t.Fatalf("%s: %v\n%s", command, err, out)
		}
		return string(out)
	}
	wantRoot := func(step string) {
		want := step + " 0 root 0 root\n"
		eventually(t, "the daemon writes "+want, func() bool {
			said, _ := os.ReadFile(filepath.Join(dir, "data", "said"))
			return string(said) == want
		})
	}

	write("cohort", string(program))
	configure("start")
	t.Setenv("PATH", dir+":"+os.Getenv("PATH"))
	startNode(t, dir, 0, 0)
	wantRoot("start")

	for range 2 {
		if out := run("upgrade"); !strings.Contains(out, "1 kept") {
			t.Fatalf("an upgrade has restarted the daemon:\n%s", out)
		}
	}

	configure("reload")
	run("reload")
	wantRoot("reload")
}
