//go:build integration

package uwsgi

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/internal/testenv"
)

func (n *wsgiNode) write(file, text string) { harness.WriteFile(n.T, filepath.Join(n.Dir, file), text) }

// exitCode waits for the node to exit. It fails the test well before the default worker-reload-mercy has passed.
func (n *wsgiNode) exitCode() int {
	n.T.Helper()
	timer := time.AfterFunc(20*time.Second, func() { n.cmd.Process.Kill() })
	n.cmd.Wait()
	if !timer.Stop() {
		n.T.Fatal("the node did not exit within 20 s")
	}
	return n.cmd.ProcessState.ExitCode()
}

func TestNeedAppShutsDownNodeWhenImportFails(t *testing.T) {
	underEachWSGIServer(t, func(t *testing.T, _ *wsgiNode, server string) {
		for _, lazy := range []bool{false, true} {
			n := newWSGINode(t)
			n.write("late.py", "import time\ntime.sleep(1)\nimport nosuch\n")
			n.write("node.ini", fmt.Sprintf("[uwsgi]\nmodule = late\nneed-app = true\nhttp-timeout = 25\nlazy-apps = %t\n", lazy))
			n.run("node.ini", "--wsgi-server", server)
			start := time.Now()
			if got := n.request("/", nil); !strings.HasPrefix(got, "502 ") || time.Since(start) > 20*time.Second {
				t.Errorf("lazy-apps = %t: response = %q after %v, want 502 before http-timeout", lazy, got, time.Since(start))
			}
			if code := n.exitCode(); code != 1 || !strings.Contains(n.log.String(), "No module named 'nosuch'") {
				t.Errorf("lazy-apps = %t: exit code = %d, want 1 and the import error in the log", lazy, code)
			}
		}
	})
}

func TestUWSGIReloadWithNeedAppRestartsOnlyApplication(t *testing.T) {
	t.Parallel()
	testenv.RequireProgram(t, "uwsgi")
	for _, options := range []string{"processes = 1", "threads = 2\nlazy-apps = true"} {
		n := newWSGINode(t)
		link := filepath.Join(n.Dir, "current")
		deploy := func(version string) {
			dir := t.TempDir()
			expression := fmt.Sprintf(`__import__("uwsgi").reload() if environ["PATH_INFO"] == "/reload" else %q`, version)
			harness.WriteFile(t, filepath.Join(dir, "m.py"), harness.ReportingApp(expression))
			os.Remove(link)
			if err := os.Symlink(dir, link); err != nil {
				t.Fatal(err)
			}
		}

		deploy("v1")
		n.write("node.ini", "[uwsgi]\nmodule = m\nneed-app = true\nchdir = current\n"+options+"\n")
		n.run("node.ini", "--wsgi-server", "uwsgi")
		n.expect(n.request("/", nil), "200 v1")

		deploy("v2")
		n.expect(n.request("/reload", nil), "200 True")
		harness.WaitFor(t, n.log, "the new version responds", func() bool { return n.request("/", nil) == "200 v2" })

		n.expect(n.request("/reload", nil), "200 True")
		n.cmd.Process.Signal(syscall.SIGTERM)
		if code := n.exitCode(); code != 0 {
			t.Errorf("%q: exit code after SIGTERM during a reload = %d, want 0", options, code)
		}
	}
}

func TestPythonImportErrorFailsOnlyItsMountUntilFixed(t *testing.T) {
	underEachWSGIServer(t, func(t *testing.T, n *wsgiNode, server string) {
		n.write("broken.py", "syntax error(\n")
		n.write("node.ini", "[uwsgi]\nwsgi-file = broken.py\nmount = /ok=probe.py\nhttp-timeout = 15\n")
		n.run("node.ini", "--wsgi-server", server)
		n.expect(n.request("/", nil), "500 Internal Server Error\n")
		n.expect(n.environ("/ok/")["SCRIPT_NAME"], "/ok")
		harness.WaitFor(t, n.log, "the log has the traceback", func() bool { return strings.Contains(n.log.String(), "syntax error(") })
		n.write("broken.py", "from probe import application\n")
		n.cmd.Process.Signal(syscall.SIGHUP)
		harness.WaitFor(t, n.log, "the fixed application responds", func() bool { return strings.HasPrefix(n.request("/", nil), "200 ") })
	})
}

func TestEnvironmentReachesApplicationButNotServer(t *testing.T) {
	underEachWSGIServer(t, func(t *testing.T, _ *wsgiNode, server string) {
		// gunicorn would fail on each of these values.
		for _, vars := range [][]string{{"SCRIPT_NAME=/x"}, {"GUNICORN_CMD_ARGS=--nosuch", "WEB_CONCURRENCY=auto", "PORT=x", "FORWARDED_ALLOW_IPS=x"}} {
			n := newWSGINode(t)
			n.write("report.py", harness.ReportingApp("environ['SCRIPT_NAME'] + ' '.join(k + '=' + os.environ[k] for k in sys.argv[1:])"))
			ini := "[uwsgi]\nmodule = report\nhttp-timeout = 15\n"
			var names []string
			for _, v := range vars {
				name, _, _ := strings.Cut(v, "=")
				ini, names = ini+"env = "+v+"\n", append(names, name)
			}

			n.write("node.ini", ini+"pyargv = "+strings.Join(names, " ")+"\n")
			n.run("node.ini", "--wsgi-server", server)
			n.expect(n.request("/outside", nil), "200 "+strings.Join(vars, " "))
		}
	})
}

func TestVirtualenvSetsPrefixAndExecutable(t *testing.T) {
	underEachWSGIServer(t, func(t *testing.T, n *wsgiNode, server string) {
		n.requirePython("-m", "venv", "--without-pip", filepath.Join(n.Dir, "venv"))
		n.write("report.py", harness.ReportingApp("[os.path.relpath(p) for p in (sys.prefix, sys.exec_prefix, sys.executable)]"))
		n.write("node.ini", "[uwsgi]\nmodule = report\nhome = venv\n")
		n.run("node.ini", "--wsgi-server", server)
		n.expect(n.request("/", nil), "200 ['venv', 'venv', 'venv/bin/python']")
	})
}

func TestPythonServerStopsWhileStarting(t *testing.T) {
	const slowImport = `import os, time
from probe import application
if os.path.exists("slow"):
    open("importing", "w").close()
    time.sleep(2)
`

	underEachWSGIServer(t, func(t *testing.T, _ *wsgiNode, server string) {
		for _, process := range []string{"master", "first worker", "replacement worker"} {
			t.Run(process, func(t *testing.T) {
				t.Parallel()
				n := newWSGINode(t)
				n.write("slow.py", slowImport)
				n.write("node.ini", fmt.Sprintf("[uwsgi]\nmodule = slow\nlazy-apps = %t\n", process != "master"))
				if process != "replacement worker" {
					n.write("slow", "")
				}

				n.run("node.ini", "--wsgi-server", server)
				if process == "replacement worker" {
					pid, err := strconv.Atoi(strings.TrimPrefix(n.request("/pid", nil), "200 "))
					if err != nil {
						t.Fatal(err)
					}
					n.write("slow", "")
					syscall.Kill(pid, syscall.SIGKILL)
				}

				harness.WaitFor(t, n.log, "the import starts", func() bool { return harness.Exists(filepath.Join(n.Dir, "importing")) })
				n.cmd.Process.Signal(syscall.SIGTERM)
				if code := n.exitCode(); code != 0 {
					t.Errorf("exit code = %d, want 0", code)
				}
			})
		}
	})
}
