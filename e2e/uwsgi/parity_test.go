//go:build integration

package uwsgi

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/internal/testenv"
)

// The setups that can run a uWSGI file.
const (
	realUWSGI      = "real-uwsgi"
	cohortUWSGI    = "cohort-uwsgi" // cohort selects the server itself
	cohortGunicorn = "cohort-gunicorn"
)

var allSetups = []string{realUWSGI, cohortUWSGI, cohortGunicorn}

// compareWithUWSGI runs observe under each setup, and expects it to return want under all of them. files holds the
// contents of files by name, and must include app.ini.
func compareWithUWSGI(t *testing.T, setups []string, files map[string]string, want string, observe func(n *wsgiNode) string) {
	for _, setup := range setups {
		t.Run(setup, func(t *testing.T) {
			t.Parallel()
			n := newWSGINode(t)
			for name, text := range files {
				n.write(name, text)
			}

			n.runAs(setup, "app.ini")
			if got := observe(n); got != want {
				t.Errorf("observed %q, want %q", got, want)
			}
		})
	}
}

// runAs starts a setup on a file, to whose last section it appends an http-socket. It returns when that socket accepts
// connections. The application may still be loading then.
func (n *wsgiNode) runAs(setup, file string) {
	if setup == cohortGunicorn {
		testenv.RequireProgram(n.T, "gunicorn")
		n.run(file, "--wsgi-server", "gunicorn")
		return
	}

	testenv.RequireProgram(n.T, "uwsgi")
	if setup == cohortUWSGI {
		n.run(file)
		return
	}

	text, err := os.ReadFile(filepath.Join(n.Dir, file))
	if err != nil {
		n.T.Fatal(err)
	}

	n.write(file, string(text)+"http-socket = "+n.addr+"\n")
	n.cmd = exec.Command("uwsgi", "--plugin", "python3", "--ini", file)
	n.cmd.Env = append(os.Environ(), n.EnvTag, "PYTHONUNBUFFERED=1")
	n.cmd.Dir, n.cmd.Stdout, n.cmd.Stderr, n.cmd.WaitDelay = n.Dir, n.log, n.log, time.Second
	if err := n.cmd.Start(); err != nil {
		n.T.Fatal(err)
	}
	n.T.Cleanup(func() { n.KillProcesses(); n.cmd.Wait() })

	harness.WaitFor(n.T, n.log, "uWSGI listens", func() bool { return harness.AcceptsConnections(n.addr) })
}

func TestModuleOptionMatchesUWSGI(t *testing.T) {
	t.Parallel()
	files := map[string]string{"app.ini": "[uwsgi]\nmodule = m\n", "m.py": harness.ReportingApp("'module'")}
	compareWithUWSGI(t, allSetups, files, "200 module", func(n *wsgiNode) string { return n.request("/", nil) })
}
