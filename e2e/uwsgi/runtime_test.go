//go:build integration

package uwsgi

import (
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/internal/testenv"
)

// runtimeApp responds with its process ID, after the action that the path names.
const runtimeApp = `import os, re, time, uwsgi

def record(event):
    with open("events", "a") as file:
        file.write(f"{event}:{os.getpid()}\n")

uwsgi.post_fork_hook = lambda: record("fork")
uwsgi.atexit = lambda: record("exit")

def fail():
    raise ValueError("out of stock")

def stream(start_response, chunks):
    start_response("200 OK", [("Content-Type", "text/plain")])
    yield from chunks
    fail()

def application(environ, start_response):
    path, body = environ["PATH_INFO"], os.getpid()
    if path == "/slow/sleep":
        time.sleep(1000)
    elif path == "/slow/gil":
        re.match("(a+)+$", "a" * 100 + "b")
    elif path == "/work":
        time.sleep(1)
        body = "done"
    elif path == "/upload":
        body = len(environ["wsgi.input"].read())
    elif path == "/opt":
        body = uwsgi.opt.get("cache2"), "hunter2" in repr(uwsgi.opt) + os.environ.get("COHORT_WSGI", "")
    elif path == "/raise":
        fail()
    elif path.startswith("/stream"):
        return stream(start_response, [b"begun"] if path == "/stream/late" else [])
    start_response("200 OK", [("Content-Type", "text/plain")])
    return [str(body).encode()]
`

func runtimeFiles(options string) map[string]string {
	return map[string]string{"app.ini": "[uwsgi]\nmaster = true\ndie-on-term = true\nmodule = shop\n" + options, "shop.py": runtimeApp}
}

// postAll sends a POST to each path concurrently, and returns the responses.
func (n *wsgiNode) postAll(paths []string, header ...string) []string {
	responses := make([]string, len(paths))
	var wg sync.WaitGroup
	for i, path := range paths {
		wg.Go(func() { responses[i] = n.request(path, strings.NewReader("x"), header...) })
	}
	wg.Wait()
	return responses
}

// hookEvents returns the sorted events that the hooks of runtimeApp have recorded, except in the given processes.
func (n *wsgiNode) hookEvents(exceptPIDs ...string) string {
	text, _ := os.ReadFile(filepath.Join(n.Dir, "events"))
	var events []string
	for line := range strings.FieldsSeq(string(text)) {
		event, pid, _ := strings.Cut(line, ":")
		if !slices.Contains(exceptPIDs, pid) {
			events = append(events, event)
		}
	}

	slices.Sort(events)
	return strings.Join(events, " ")
}

// replacementWorkers returns the IDs of the workers that gunicorn started after one had exited. The workers also
// receive the stop signal, and the master replaces missing workers once more before it handles a signal.
func (n *wsgiNode) replacementWorkers() (pids []string) {
	_, log, _ := strings.Cut(n.log.String(), "Worker exiting")
	for line := range strings.Lines(log) {
		if _, pid, found := strings.Cut(line, "Booting worker with pid: "); found {
			pids = append(pids, strings.TrimSpace(pid))
		}
	}
	return pids
}

// statsSocket is the socket of uWSGI's stats server, relative to the node's directory.
const statsSocket = "stats.sock"

// workersIdle reports whether the stats server of a real uWSGI shows every worker as idle.
func (n *wsgiNode) workersIdle() bool {
	conn, err := net.Dial("unix", filepath.Join(n.Dir, statsSocket))
	if err != nil {
		return false // the master opens the socket after it has started the workers
	}
	defer conn.Close()
	conn.SetDeadline(time.Now().Add(harness.WaitTimeout))

	var stats struct{ Workers []struct{ Status string } }
	if err := json.NewDecoder(conn).Decode(&stats); err != nil {
		return false // the master copies the variables of a running request without a lock
	}

	for _, worker := range stats.Workers {
		if worker.Status != "idle" {
			return false
		}
	}
	return len(stats.Workers) > 0
}

func TestHarakiriActionReplacesWorkersAsInUWSGI(t *testing.T) {
	t.Parallel()
	compareWithUWSGI(t, allSetups, runtimeFiles("processes = 2\nroute = ^/slow harakiri:2\n"), "200", func(n *wsgiNode) string {
		n.request("/", nil)
		for _, response := range n.postAll([]string{"/slow/sleep", "/slow/gil"}, "Cohort-Timeout-Ms", "0") {
			if !strings.HasPrefix(response, "504 ") && !strings.HasSuffix(response, "EOF") { // uWSGI closes the connection
				n.T.Errorf("response = %q, want 504", response)
			}
		}
		harness.WaitFor(n.T, n.log, "both workers are replaced", func() bool { return strings.Count(n.hookEvents(), "fork") == 4 })
		return n.request("/", nil)[:3]
	})
}

func TestHarakiriExcludesQueueAsInUWSGI(t *testing.T) {
	t.Parallel()
	compareWithUWSGI(t, allSetups, runtimeFiles("harakiri = 3\n"), strings.Repeat("200 done", 6), func(n *wsgiNode) string {
		return strings.Join(n.postAll(slices.Repeat([]string{"/work"}, 6), "Cohort-Timeout-Ms", "1"), "")
	})
}

func TestHarakiriExcludesUploadAsInUWSGI(t *testing.T) {
	t.Parallel()
	const chunks, size = 10, 40_000
	files := runtimeFiles("harakiri = 2\npost-buffering = 65536\n")
	compareWithUWSGI(t, allSetups, files, fmt.Sprint(chunks*size), func(n *wsgiNode) string {
		n.request("/", nil)
		body, upload := io.Pipe()
		go func() {
			defer upload.Close()
			for range chunks {
				upload.Write(make([]byte, size))
				time.Sleep(500 * time.Millisecond) // a slow client
			}
		}()

		req, _ := http.NewRequest(http.MethodPost, "http://"+n.addr+"/upload", body)
		req.ContentLength = chunks * size
		res, err := http.DefaultClient.Do(req)
		if err != nil {
			return err.Error()
		}
		defer res.Body.Close()
		text, _ := io.ReadAll(res.Body)
		return string(text)
	})
}

// A peer on a uwsgi socket can send any variable, as addvar: does here.
func TestRequestVariableCannotSetOrLiftHarakiri(t *testing.T) {
	t.Parallel()
	files := runtimeFiles("route = ^/work addvar:COHORT_TIMEOUT_MS=1\nroute = ^/slow harakiri:1\nroute = ^/slow addvar:COHORT_TIMEOUT_MS=0\n")
	compareWithUWSGI(t, []string{cohortUWSGI, cohortGunicorn}, files, "504, 200", func(n *wsgiNode) string {
		if got := n.request("/work", nil); got != "200 done" {
			return got
		}
		return n.request("/slow/sleep", nil)[:3] + ", " + n.request("/", nil)[:3]
	})
}

func TestForkAndExitHooksMatchUWSGI(t *testing.T) {
	t.Parallel()
	// With die-on-term, uWSGI skips atexit in a worker that has not yet marked itself idle.
	const stopGracefully = "hook-master-start = unix_signal:15 gracefully_kill_them_all\n"
	for name, tt := range map[string]struct{ options, want string }{
		"processes": {"processes = 2\n", "exit exit fork fork"},
		"threads":   {"threads = 2\n", "exit fork"},
		"lazy-apps": {"lazy-apps = true\n", "exit"},
		"gevent":    {"plugins = gevent_python3\ngevent = 10\n", "exit fork"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			observe := func(n *wsgiNode) string {
				workers := map[string]bool{}
				harness.WaitFor(n.T, n.log, "every worker responds", func() bool {
					for _, response := range n.postAll([]string{"/", "/", "/", "/"}) {
						workers[response] = true
					}
					return len(workers) >= strings.Count(tt.want, "exit")
				})

				// With threads, a graceful stop skips atexit too if a thread has responded but has not finished its request.
				// The log does not show that state, because a thread logs its request before it marks itself idle.
				if strings.HasSuffix(n.T.Name(), realUWSGI) {
					harness.WaitFor(n.T, n.log, "every worker is idle", n.workersIdle)
				}

				n.cmd.Process.Signal(syscall.SIGTERM)
				n.cmd.Wait()
				return n.hookEvents(n.replacementWorkers()...)
			}

			compareWithUWSGI(t, []string{realUWSGI}, runtimeFiles(tt.options+stopGracefully+"stats = "+statsSocket+"\n"), tt.want, observe)
			compareWithUWSGI(t, []string{cohortUWSGI, cohortGunicorn}, runtimeFiles(tt.options), tt.want, observe)
		})
	}
}

func TestCacheOptionIsVisibleAsInUWSGI(t *testing.T) {
	t.Parallel()
	files := runtimeFiles("cache2 = name=pages,items=10\n")
	compareWithUWSGI(t, allSetups, files, "200 (b'name=pages,items=10', False)", func(n *wsgiNode) string { return n.request("/opt", nil) })
	t.Run("secrets", func(t *testing.T) {
		files := runtimeFiles("route = ^/staff basicauth:staff,ann:hunter2\n")
		compareWithUWSGI(t, []string{cohortUWSGI, cohortGunicorn}, files, "200 (None, False)", func(n *wsgiNode) string { return n.request("/opt", nil) })
	})
}

// Debian's uWSGI has no Airbrake plugin, so this test runs only cohort.
func TestAirbrakeExampleReportsPythonException(t *testing.T) {
	underEachWSGIServer(t, func(t *testing.T, _ *wsgiNode, server string) {
		for path, caller := range map[string]string{"/raise": "application", "/stream": "stream"} {
			notices := make(chan string, 100)
			tracker := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				var notice struct {
					Errors []struct {
						Type, Message string
						Backtrace     []struct{ Function, File string }
					}
				}

				json.NewDecoder(r.Body).Decode(&notice)
				notices <- fmt.Sprint(notice.Errors)
				w.WriteHeader(http.StatusCreated)
			}))
			defer tracker.Close()

			example, err := os.ReadFile("../../examples/airbrake.ini")
			if err != nil {
				t.Fatal(err)
			}

			n := newWSGINode(t)
			n.write("shop.py", runtimeApp)
			n.write("app.ini", strings.NewReplacer("http://127.0.0.1:3000", tracker.URL, "127.0.0.1:8080", testenv.FreeAddr(t),
				"\nhttp-to", "\n;http-to", ";module", "module").Replace(string(example)))
			n.run("app.ini", "--wsgi-server", server)
			res, err := http.Get("http://" + n.addr + path)
			if err != nil {
				t.Fatal(err)
			}

			var response strings.Builder
			res.Write(&response)
			if res.StatusCode != http.StatusInternalServerError || strings.Contains(response.String(), "stock") {
				t.Errorf("GET %s: want 500 without the exception, got %s", path, &response)
			}

			harness.WaitFor(t, n.log, "the tracker receives a notice", func() bool { return len(notices) > 0 })
			n.expect(<-notices, fmt.Sprintf("[{ValueError ValueError: out of stock [{fail %[1]s} {%[2]s %[1]s}]}]", filepath.Join(n.Dir, "shop.py"), caller))
			harness.WaitFor(t, n.log, "the traceback is logged", func() bool { return strings.Contains(n.log.String(), "Traceback") })
			if got := n.request("/stream/late", nil); strings.Contains(got, "stock") {
				t.Errorf("the client received the exception: %s", got)
			}
		}
	})
}

func TestHarakiriCoversFileWrapperAsInUWSGI(t *testing.T) {
	t.Parallel()
	files := runtimeFiles("harakiri = 2\n")
	files["body"] = "contents"
	files["shop.py"] = `import io, os
class Pipe:  # without fileno, because uWSGI would send only as many bytes as fstat reports
    def read(self, size=-1):
        return os.read(os.pipe()[0], 1)
def application(environ, start_response):
    start_response("200 OK", [])
    file = {"/pipe": Pipe, "/memory": lambda: io.BytesIO(b"memory"), "/file": lambda: open("body", "rb")}.get(environ["PATH_INFO"])
    return environ["wsgi.file_wrapper"](file()) if file else [b"%d" % os.getpid()]
`

	compareWithUWSGI(t, allSetups, files, "200 contents, 200 memory, 200 contents", func(n *wsgiNode) string {
		worker := n.getRoot()
		got := n.request("/file", nil) + ", " + n.request("/memory", nil)
		time.Sleep(3500 * time.Millisecond) // a timer that was left running would end the worker
		n.expect(n.getRoot(), worker)
		n.request("/pipe", nil)
		return got + ", " + n.request("/file", nil)
	})
}

func TestHarakiriExcludesLazyLoadingAsInUWSGI(t *testing.T) {
	t.Parallel()
	files := runtimeFiles("harakiri = 1\nlazy-apps = true\n")
	files["shop.py"] += "record('load')\ntime.sleep(4)\n"
	compareWithUWSGI(t, allSetups, files, "200 load", func(n *wsgiNode) string { return n.getRoot()[:4] + n.hookEvents() })
}
