//go:build integration

package uwsgi

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/internal/testenv"
)

// uwsgiSetups are the setups in which uwsgi runs the application.
var uwsgiSetups = []string{realUWSGI, cohortUWSGI}

func (n *wsgiNode) getRoot() string { return n.request("/", nil) }

// barrierApp responds only after ten requests are in progress in one process. pause lets other requests run.
func barrierApp(imports, pause string) string {
	return "import time, " + imports + `
arrived = []
def application(environ, start_response):
    arrived.append(1)
    deadline = time.time() + 20
    while len(arrived) < 10 and time.time() < deadline:
        ` + pause + `
    start_response('200 OK', [])
    return [b'%d' % len(arrived)]
`
}

func tenConcurrentRequests(n *wsgiNode) string {
	responses := make([]string, 10)
	var wg sync.WaitGroup
	for i := range responses {
		wg.Go(func() { responses[i] = n.getRoot() + ";" })
	}
	wg.Wait()
	return strings.Join(responses, "")
}

func TestAsyncModesMatchUWSGI(t *testing.T) {
	t.Parallel()
	gevent, greenlet := barrierApp("gevent", "gevent.sleep(0.01)"), barrierApp("uwsgi", "uwsgi.async_sleep(1); uwsgi.suspend()")
	for name, tt := range map[string]struct {
		setups       []string
		options, app string
	}{
		"gevent":                {allSetups, "plugins = python3,gevent_python3\ngevent = 100\n", gevent},
		"gevent without plugin": {[]string{cohortUWSGI}, "gevent = 100\n", gevent}, // Debian's uWSGI ignores the option
		"greenlet":              {uwsgiSetups, "plugins = python3,greenlet_python3\nasync = 20\ngreenlet = true\n", greenlet},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			files := map[string]string{"app.ini": "[uwsgi]\nmaster = true\nmodule = m\n" + tt.options, "m.py": tt.app}
			compareWithUWSGI(t, tt.setups, files, strings.Repeat("200 10;", 10), func(n *wsgiNode) string {
				defer n.expectCleanStop()
				return tenConcurrentRequests(n)
			})
		})
	}
}

// expectCleanStop stops a cohort node, and expects its server to exit without being killed.
func (n *wsgiNode) expectCleanStop() {
	if n.cmd.Path != harness.Binary {
		return
	}
	n.cmd.Process.Signal(syscall.SIGTERM)
	n.cmd.Wait()
	if log := n.log.String(); !strings.Contains(log, `state=stopped exit="exit status 0"`) || strings.Contains(log, "NO MERCY") {
		n.T.Errorf("the server did not stop by itself:\n%s", log)
	}
	if log := n.log.String(); strings.Contains(log, "Segmentation fault") {
		n.T.Errorf("a worker has crashed:\n%s", log)
	}
}

func TestCheaperMatchesUWSGI(t *testing.T) {
	t.Parallel()
	files := map[string]string{
		"app.ini": "[uwsgi]\nmaster = true\nmodule = m\nprocesses = 8\ncheaper = 2\n",
		"m.py":    "import uwsgi\n" + harness.ReportingApp("sum(w['status'] not in ('cheap', b'cheap') for w in uwsgi.workers())"),
	}
	compareWithUWSGI(t, uwsgiSetups, files, "200 2", (*wsgiNode).getRoot)
}

func TestCheckWarnsAboutWorkerOptionsOnlyUnderGunicorn(t *testing.T) {
	underEachWSGIServer(t, func(t *testing.T, n *wsgiNode, server string) {
		n.write("app.ini", "[uwsgi]\nhttp-socket = "+n.addr+"\nmodule = probe\nprocesses = 8\ncheaper = 2\nthunder-lock = true\ngevent = 10\n")
		want := map[string]string{"uwsgi": " 0 notices", "gunicorn": "gunicorn: all worker processes run all the time"}[server]
		if out, code := n.Cohort("check", "app.ini", "--wsgi-server", server); code != 0 || !strings.Contains(out, want) || strings.Count(out, "notice: ") > 1 {
			t.Errorf("check exits with %d and prints %s, want %q", code, out, want)
		}
	})
}

func TestApplicationOptionsMatchUWSGI(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct{ options, want string }{
		"module first":       {"module = m\nwsgi-file = f.py\n", "200 module"},
		"file first":         {"wsgi-file = f.py\nmodule = m\n", "200 module"},
		"module missing":     {"wsgi-file = f.py\nmodule = missing:app\n", "200 file"},
		"misspelled option":  {"module = m\nvaccum = true\n", "200 module"},
		"optimize":           {"module = o\noptimize = 1\n", "200 False"},
		"PasteDeploy config": {"paste = config:%d/paste.ini\n", "200 module"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			compareWithUWSGI(t, allSetups, map[string]string{
				"app.ini": "[uwsgi]\n" + tt.options, "f.py": harness.ReportingApp("'file'"), "o.py": harness.ReportingApp("__debug__"),
				"m.py":      harness.ReportingApp("'module'") + "def factory(settings):\n    return application\n",
				"paste.ini": "[app:main]\nuse = call:m:factory\n",
			}, tt.want, (*wsgiNode).getRoot)
		})
	}
}

func TestChmodSocketOneMatchesUWSGI(t *testing.T) {
	t.Parallel()
	files := map[string]string{"app.ini": "[uwsgi]\nmodule = m\nsocket = s.sock\nchmod-socket = 1\n", "m.py": harness.ReportingApp("1")}
	compareWithUWSGI(t, allSetups, files, "200 1 666", func(n *wsgiNode) string {
		response := n.getRoot()
		info, err := os.Stat(filepath.Join(n.Dir, "s.sock"))
		if err != nil {
			return err.Error()
		}
		return fmt.Sprintf("%s %o", response, info.Mode().Perm())
	})
}

func TestUWSGIAPIMatchesUWSGI(t *testing.T) {
	t.Parallel()
	files := map[string]string{
		"app.ini": "[uwsgi]\nmaster = true\nmodule = m\nspooler = %d/spool\nhook-post-fork = exec:echo $PPID >> forked\n", "body": "contents",
		"m.py": `import os, uwsgi
def spooler(task):
    open('../spooled', 'w').close()
    return uwsgi.SPOOL_OK
uwsgi.spooler = spooler
def application(environ, start_response):
    uwsgi.register_signal(17, 'worker', lambda n: open('signaled', 'w').close())
    uwsgi.signal(17)
    uwsgi.spool({b'a': b'b'})
    start_response('200 OK', [('Content-Length', '8')])
    open('worker', 'w').write('%d\n' % os.getpid())
    yield environ['wsgi.file_wrapper'](open('body', 'rb'))
`,
	}

	compareWithUWSGI(t, uwsgiSetups, files, "200 contents, hook in worker: true", func(n *wsgiNode) string {
		defer n.expectCleanStop()
		response := n.getRoot()
		if !strings.HasPrefix(response, "200 ") {
			return response
		}

		for _, file := range []string{"signaled", "spooled"} {
			harness.WaitFor(n.T, n.log, file, func() bool { return harness.Exists(filepath.Join(n.Dir, file)) })
		}
		worker, _ := os.ReadFile(filepath.Join(n.Dir, "worker"))
		forked, _ := os.ReadFile(filepath.Join(n.Dir, "forked"))
		return fmt.Sprintf("%s, hook in worker: %v", response, strings.Contains(string(forked), string(worker)))
	})
}

// Debian's uWSGI cannot run this example, because its legion has no address.
func TestLegionExampleServesFileFromApplication(t *testing.T) {
	t.Parallel()
	example, err := os.ReadFile("../../examples/legion.ini")
	if err != nil {
		t.Fatal(err)
	}
	// Other tests use the fixed ports and the pidfile of the example.
	ini := regexp.MustCompile(`(?m)^legion-(smart-)?attach-daemon.*`).ReplaceAllString(string(example), "")
	ini = strings.NewReplacer(";wsgi-file", "wsgi-file", ";processes", "processes", "127.0.0.1:7400", testenv.FreeAddr(t)).Replace(ini)
	compareWithUWSGI(t, []string{cohortUWSGI}, map[string]string{
		"app.ini": ini, "body": "contents",
		"app.py": "def application(e, start):\n    start('200 OK', [])\n    yield e['wsgi.file_wrapper'](open('body', 'rb'))\n",
	}, "200 contents", (*wsgiNode).getRoot)
}

// uwsgi imports these modules itself: before the loader, or in a process that never runs it.
func TestEarlyImportsUseCacheAsInUWSGI(t *testing.T) {
	t.Parallel()
	for name, options := range map[string]string{
		"shared-import":  "shared-import = tasks\n",
		"spooler-import": "spooler-import = tasks\nlazy-apps = true\n",
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			files := map[string]string{
				"app.ini": "[uwsgi]\nmaster = true\nmodule = m\npythonpath = %d\ncache2 = name=c,items=10\nspooler = %d/spool\nspooler-frequency = 1\n" + options,
				"m.py":    "import uwsgi\n" + harness.ReportingApp("uwsgi.cache_update('k', b'v', 0, 'c') and bool(uwsgi.spool({b'a': b'b'}))"),
				"tasks.py": `import os, uwsgi
from uwsgi import cache_get
def run(task):
    with open('../partial', 'w') as file:
        file.write(repr(cache_get('k', 'c')))
    os.rename('../partial', '../result')
    return uwsgi.SPOOL_OK
uwsgi.spooler = run
`,
			}

			compareWithUWSGI(t, uwsgiSetups, files, "b'v'", func(n *wsgiNode) string {
				n.expect(n.getRoot(), "200 True")
				harness.WaitFor(n.T, n.log, "the task runs", func() bool { return harness.Exists(filepath.Join(n.Dir, "result")) })
				result, _ := os.ReadFile(filepath.Join(n.Dir, "result"))
				return string(result)
			})
		})
	}
}

func TestCheckWarnsAboutOptionsThatWillNotWork(t *testing.T) {
	underEachWSGIServer(t, func(t *testing.T, n *wsgiNode, server string) {
		for _, option := range map[string][]string{
			"uwsgi":    {"cheaper"},
			"gunicorn": {"gevent-early-monkey-patch", "wsgi-disable-file-wrapper"},
		}[server] {
			n.write("app.ini", "[uwsgi]\nhttp-socket = "+n.addr+"\nmodule = probe\nprocesses = 2\n"+option+" = 2\n")
			if out, _ := n.Cohort("check", "app.ini", "--wsgi-server", server); !strings.Contains(out, "notice: app.ini:5: "+option) {
				t.Errorf("check prints %s, want a notice for %s", out, option)
			}
		}
	})
}
