//go:build integration

package uwsgi

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/internal/testenv"
)

// wsgiNode is a node that runs in a copy of testdata/wsgi, with its default data directory.
type wsgiNode struct {
	*harness.Cluster
	addr string
	log  *harness.LogBuffer
	cmd  *exec.Cmd
}

// underEachWSGIServer runs test in parallel with each server.
func underEachWSGIServer(t *testing.T, test func(t *testing.T, n *wsgiNode, server string)) {
	t.Parallel()
	for _, server := range []string{"gunicorn", "uwsgi"} {
		t.Run(server, func(t *testing.T) {
			t.Parallel()
			testenv.RequireProgram(t, server)
			test(t, newWSGINode(t), server)
		})
	}
}

func newWSGINode(t *testing.T) *wsgiNode {
	n := &wsgiNode{Cluster: harness.NewCluster(t, 0, "", nil), addr: testenv.FreeAddr(t), log: &harness.LogBuffer{}}
	var err error
	if n.Dir, err = os.MkdirTemp("", "wsgi"); err != nil { // t.TempDir is too long for the path of a socket
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(n.log.Tail(8000))
		}
		n.KillProcesses()
		os.RemoveAll(n.Dir)
	})

	if err := os.CopyFS(n.Dir, os.DirFS("testdata/wsgi")); err != nil {
		t.Fatal(err)
	}
	return n
}

// run starts the node. Its environment has a variable that uwsgi would read as an option.
func (n *wsgiNode) run(file string, args ...string) {
	text, err := os.ReadFile(filepath.Join(n.Dir, file))
	if err != nil {
		n.T.Fatal(err)
	}

	harness.WriteFile(n.T, filepath.Join(n.Dir, file), string(text)+"http-socket = "+n.addr+"\n") // an argument would replace the file's sockets
	n.cmd = exec.Command(harness.Binary, append([]string{"run", file, "--node", "n1"}, args...)...)
	n.cmd.Env = append(os.Environ(), n.EnvTag, "UWSGI_VACUUM=1", "COHORT_DATA=")
	n.cmd.Dir, n.cmd.Stdout, n.cmd.Stderr, n.cmd.WaitDelay = n.Dir, n.log, n.log, time.Second
	if err := n.cmd.Start(); err != nil {
		n.T.Fatal(err)
	}
	n.T.Cleanup(func() { n.cmd.Process.Kill(); n.cmd.Wait() })
	harness.WaitFor(n.T, n.log, "the node is ready", func() bool { return strings.Contains(n.log.String(), "node ready") })
}

// request returns the status and body of a response. header holds pairs of names and values. A body makes it a POST.
func (n *wsgiNode) request(path string, body io.Reader, header ...string) string {
	req, _ := http.NewRequest(http.MethodGet, "http://"+n.addr+path, body)
	if body != nil {
		req.Method = http.MethodPost
	}
	for i := 0; i < len(header); i += 2 {
		req.Header[header[i]] = []string{header[i+1]}
	}

	res, err := http.DefaultClient.Do(req)
	if err != nil {
		return err.Error()
	}
	defer res.Body.Close()

	text, err := io.ReadAll(res.Body)
	if err != nil {
		return err.Error()
	}
	return fmt.Sprintf("%d %s", res.StatusCode, text)
}

func (n *wsgiNode) expect(got, want string) {
	n.T.Helper()
	if got != want {
		n.T.Errorf("response = %q, want %q", got, want)
	}
}

// environ returns what probe.py reports about a request.
func (n *wsgiNode) environ(path string, header ...string) (env map[string]string) {
	n.T.Helper()
	response := n.request(path, nil, header...)
	if err := json.Unmarshal([]byte(strings.TrimPrefix(response, "200 ")), &env); err != nil {
		n.T.Fatalf("GET %s: %s", path, response)
	}
	return env
}

func (n *wsgiNode) requirePython(args ...string) {
	if out, err := exec.Command("/usr/bin/python3", args...).CombinedOutput(); err != nil {
		testenv.SkipOrFail(n.T, fmt.Sprintf("python3 %v: %v: %s", args, err, out))
	}
}

const annsPassword = "Basic YW5uOndvcmQ=" // ann:word

func TestFlaskProjectServesRequests(t *testing.T) {
	underEachWSGIServer(t, func(t *testing.T, n *wsgiNode, server string) {
		n.requirePython("-c", "import flask")
		n.requirePython("-m", "venv", "--without-pip", "--system-site-packages", filepath.Join(n.Dir, "venv"))
		packages, _ := filepath.Glob(filepath.Join(n.Dir, "venv/lib/*/site-packages"))
		harness.WriteFile(t, filepath.Join(packages[0], "only_in_venv.py"), "GREETING = 'hello'\n")
		n.run("flask.ini", "--wsgi-server", server)
		n.expect(n.request("/hello/w%C3%B6rld", nil), "200 hello wörld from 127.0.0.1 at http://"+n.addr+"/hello/w%C3%B6rld in production")
		chunked := io.MultiReader(strings.NewReader(strings.Repeat("x", 3<<20)))
		n.expect(n.request("/upload", chunked), "200 3145728")
	})
}

func TestDjangoProjectServesRequests(t *testing.T) {
	underEachWSGIServer(t, func(t *testing.T, n *wsgiNode, server string) {
		n.requirePython("-c", "import django")
		args, uid := []string{"--wsgi-server", server}, os.Getuid()
		if uid == 0 { // the user must be able to use the default data directory, which root creates
			args, uid = append(args, "--uid", "65534", "--gid", "65534"), 65534
			if err := os.Chmod(n.Dir, 0o755); err != nil {
				t.Fatal(err)
			}
		}
		n.run("django.ini", args...)
		n.expect(n.request("/who/", nil, "Authorization", annsPassword), fmt.Sprintf("200 ann 127.0.0.1 http://%s/who/ uid=%d", n.addr, uid))
	})
}

func TestPythonApplicationSeesUnforgeableClientDetails(t *testing.T) {
	underEachWSGIServer(t, func(t *testing.T, n *wsgiNode, server string) {
		n.run("probe.ini", "--wsgi-server", server)
		forged := []string{
			"X-Forwarded-For", "6.6.6.6", "X-Forwarded-Proto", "ftp", "X-Forwarded-Ssl", "on", "X-Forwarded-Protocol", "x",
			"Remote-User", "root", "Remote_User", "root", "Script-Name", "/a", "SCRIPT_NAME", "/a", "Remote-Addr", "6.6.6.6",
			"Cohort-Mount", "/shop/", "Cohort-Scheme", "https", "Connection", "Cohort-Vars",
			"Cohort-Vars", "ABMAAAsAUkVNT1RFX1VTRVIEAHJvb3Q=", // REMOTE_USER=root
		}

		for path, want := range map[string]string{
			"/a/b%20c?q=1":     "root||/a/b c|q=1|127.0.0.1||http",
			"/shop/cart":       "shop|/shop|/cart||127.0.0.1||http",
			"/shopping":        "root||/shopping||127.0.0.1||http",
			"/file/x":          "root|/file|/x||127.0.0.1||http",
			"/shop/staff":      "shop|/shop|/staff||127.0.0.1|ann|http",
			"/old":             "shop|/shop|/new||127.0.0.1||http",
			"/secure":          "root||/secure||192.0.2.1||https",
			"/load-other-code": "root||/load-other-code||127.0.0.1||http",
		} {
			e := n.environ(path, append(forged, "Authorization", annsPassword)...)
			got := strings.Join([]string{e["app"], e["SCRIPT_NAME"], e["PATH_INFO"], e["QUERY_STRING"], e["REMOTE_ADDR"], e["REMOTE_USER"], e["wsgi.url_scheme"]}, "|")
			if got != want || e["UWSGI_FILE"] != "" {
				t.Errorf("GET %s: application saw %s and UWSGI_FILE=%q, want %s", path, got, e["UWSGI_FILE"], want)
			}
		}

		big := strings.Repeat("c", 30000)
		e := n.environ("/", "Cookie", big)
		if got, want := e["process"], "argv=['--debug', 'x'] lib=extra inherited=[]"; got != want {
			t.Errorf("process = %q, want %q", got, want)
		}
		if e["HTTP_COOKIE"] != big || e["wsgi.multithread"] != "True" || e["wsgi.multiprocess"] != "True" {
			t.Errorf("cookie has %d bytes, multithread = %s, multiprocess = %s", len(e["HTTP_COOKIE"]), e["wsgi.multithread"], e["wsgi.multiprocess"])
		}
	})
}

func TestPythonApplicationTrustsOnlyListedProxies(t *testing.T) {
	underEachWSGIServer(t, func(t *testing.T, _ *wsgiNode, server string) {
		for proxies, want := range map[string]string{"127.0.0.1/32": "https://192.0.2.7", "10.0.0.0/8": "http://127.0.0.1"} {
			n := newWSGINode(t)
			n.run("probe.ini", "--wsgi-server", server, "--trusted-proxies", proxies)
			e := n.environ("/", "X-Forwarded-For", "192.0.2.7", "X-Forwarded-Proto", "https")
			if got := e["wsgi.url_scheme"] + "://" + e["REMOTE_ADDR"]; got != want {
				t.Errorf("with trusted-proxies = %s, the application saw %s, want %s", proxies, got, want)
			}
		}
	})
}

func TestPythonServerFinishesRequestsWhenRestarted(t *testing.T) {
	underEachWSGIServer(t, func(t *testing.T, n *wsgiNode, server string) {
		// The gateway stops waiting after reload-mercy, so the server receives its stop signal during the requests.
		n.run("probe.ini", "--wsgi-server", server, "--reload-mercy", "100ms", "--worker-reload-mercy", "60")
		before := n.environ("/")["master"]
		const requests = 3 // more than there are processes, so that not only main threads serve them
		responses := make(chan string, requests)

		for i := range requests {
			name := fmt.Sprint("started", i)
			go func() { responses <- n.request("/sleep?5,"+name, strings.NewReader("x")) }() // longer than the stop grace of other daemons
			harness.WaitFor(t, n.log, "the request starts", func() bool { return harness.Exists(filepath.Join(n.Dir, name)) })
		}

		if out, code := n.Cohort("daemons", "restart", "wsgi", "--settle", "1s", "--data", "cohort-data/n1"); code != 0 {
			t.Fatal(out)
		}
		for range requests {
			n.expect(<-responses, "200 slept")
		}

		harness.WaitFor(t, n.log, "a new server responds", func() bool {
			response := n.request("/", nil)
			return strings.HasPrefix(response, "200 ") && !strings.Contains(response, `"master": "`+before+`"`)
		})

		start := time.Now()
		n.cmd.Process.Signal(syscall.SIGTERM)
		if err := n.cmd.Wait(); err != nil || time.Since(start) > 30*time.Second {
			t.Errorf("idle node stopped after %v with %v, want exit code 0 well within worker-reload-mercy", time.Since(start), err)
		}
	})
}

func TestPythonServerStopsWhileThreadsCompeteForGIL(t *testing.T) {
	underEachWSGIServer(t, func(t *testing.T, n *wsgiNode, server string) {
		const threads = 2
		n.run("probe.ini", "--wsgi-server", server, "--processes", "1", "--reload-mercy", "100ms", "--worker-reload-mercy", "15")
		responses := make(chan string, threads)
		for i := range threads {
			name := fmt.Sprint("started", i)
			go func() { responses <- n.request("/compute?3,"+name, strings.NewReader("x")) }()
			harness.WaitFor(t, n.log, "the request starts", func() bool { return harness.Exists(filepath.Join(n.Dir, name)) })
		}

		if out, code := n.Cohort("daemons", "restart", "wsgi", "--settle", "1s", "--data", "cohort-data/n1"); code != 0 {
			t.Fatal(out)
		}
		for range threads {
			n.expect(<-responses, "200 computed")
		}

		harness.WaitFor(t, n.log, "the server exits by itself", func() bool {
			return strings.Contains(n.log.String(), `state=stopped exit="exit status 0"`)
		})
	})
}

func TestHarakiriFreesStuckPythonThreads(t *testing.T) {
	underEachWSGIServer(t, func(t *testing.T, n *wsgiNode, server string) {
		n.run("probe.ini", "--wsgi-server", server, "--processes", "1", "--harakiri", "2")
		var worker string
		harness.WaitFor(t, n.log, "the application responds", func() bool {
			worker = n.request("/pid", nil)
			return strings.HasPrefix(worker, "200 ")
		})

		time.Sleep(4 * time.Second)
		n.expect(n.request("/pid", nil), worker) // a finished request is no longer timed
		if got := n.request("/sleep?1000,started", nil); !strings.HasPrefix(got, "504 ") {
			t.Errorf("response = %q, want 504", got)
		}

		harness.WaitFor(t, n.log, "the worker is replaced", func() bool {
			now := n.request("/pid", nil)
			return strings.HasPrefix(now, "200 ") && now != worker
		})
	})
}

func TestConvertedFileServesApplication(t *testing.T) {
	t.Parallel()
	testenv.RequireProgram(t, "gunicorn")
	n := newWSGINode(t)
	harness.WriteFile(t, filepath.Join(n.Dir, "old.ini"), "[uwsgi]\nmodule = probe:application\nprocesses = 4\n")
	if out, code := n.Cohort("convert", "old.ini", "-o", "new.ini"); code != 0 {
		t.Fatal(out)
	}
	n.run("new.ini")
	if e := n.environ("/"); e["REMOTE_ADDR"] != "127.0.0.1" || e["wsgi.multiprocess"] != "True" {
		t.Errorf("application saw %v", e)
	}
}

func TestLogAdvisesHTTPWhenUpstreamIgnoresUWSGIRequest(t *testing.T) {
	t.Parallel()
	testenv.RequireProgram(t, "gunicorn")
	n, upstream := newWSGINode(t), testenv.FreeAddr(t)
	harness.WriteFile(t, filepath.Join(n.Dir, "node.ini"), "[uwsgi]\nattach-daemon = gunicorn -b "+upstream+" probe:application\nhttp-to = "+upstream+"\nhttp-timeout = 1\n")
	n.run("node.ini")
	harness.WaitFor(t, n.log, "the log has the advice", func() bool {
		n.request("/", nil)
		return strings.Contains(n.log.String(), "may speak HTTP: if so, use http-to = http:"+upstream)
	})
}
