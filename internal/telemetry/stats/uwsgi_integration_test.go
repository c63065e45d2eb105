//go:build integration

package stats

import (
	"io"
	"net"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/cohortd/cohort/internal/testenv"
	"github.com/cohortd/cohort/internal/testenv/testservers"
)

// The keys and types also match those of the installed uWSGI.
func TestJSONMatchesInstalledUWSGI(t *testing.T) {
	program := testenv.RequireProgram(t, "uwsgi")
	dir := t.TempDir()
	at := filepath.Join(dir, "stats")
	var text []byte

	read := func() bool {
		conn, err := net.Dial("unix", at)
		if err != nil {
			return false
		}
		defer conn.Close()
		text, err = io.ReadAll(conn)
		return err == nil && strings.Contains(string(text), `"last_spawn":1`) // the worker has started
	}

	cmd := exec.Command(program, "--master", "--socket", filepath.Join(dir, "app"), "--stats", at, "--enable-metrics", "--cache2", "name=limits,items=10")
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	testservers.Run(t, cmd, read)
	t.Cleanup(func() { syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }) // also kills its workers

	live, mine := jsonTypes(t, text), jsonTypes(t, cohortStats(t, Config{}))
	for path, kind := range live {
		if !strings.HasPrefix(path, "/locks[]") && mine[path] != kind {
			t.Errorf("%s is %q, want %q", path, mine[path], kind)
		}
	}

	if len(live) < 80 {
		t.Errorf("uwsgi returned only %d keys: %s", len(live), text)
	}
}
