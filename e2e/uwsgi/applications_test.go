//go:build integration

package uwsgi

import (
	"context"
	"io"
	"maps"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/e2e/internal/httpcheck"
	"github.com/cohortd/cohort/internal/testenv"
)

// TestHelloExampleServesAndStops checks that the minimal program in examples/hello runs a complete node.
func TestHelloExampleServesAndStops(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	if output, err := exec.Command("go", "build", "-o", dir+"/hello", "../../examples/hello").CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, output)
	}

	addr, log := testenv.FreeAddr(t), &harness.LogBuffer{}
	cmd := exec.Command(dir+"/hello", "--http-socket", addr)
	cmd.Dir, cmd.Stdout, cmd.Stderr, cmd.WaitDelay = dir, log, log, time.Second
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	defer cmd.Process.Kill()

	harness.WaitFor(t, log, "the node responds", func() bool {
		res, err := http.Get("http://" + addr + "/hello/world")
		if err != nil {
			return false
		}
		defer res.Body.Close()
		body, _ := io.ReadAll(res.Body)
		return string(body) == "hello from /hello/world\n"
	})

	cmd.Process.Signal(syscall.SIGHUP)
	harness.WaitFor(t, log, "the node ignores SIGHUP", func() bool { return strings.Contains(log.Tail(4000), "ignoring SIGHUP") })
	cmd.Process.Signal(syscall.SIGTERM)
	if err := cmd.Wait(); err != nil {
		t.Errorf("exit after SIGTERM: %v, want exit code 0\n%s", err, log.Tail(4000))
	}
}

// TestShopExampleEmbedsNode runs examples/shop unmodified. Importing the cohort package must be enough for guardians to
// work: the lord's daemon exits after kill -9 of the node, and main runs in only one process.
func TestShopExampleEmbedsNode(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	shop := filepath.Join(dir, "shop")
	if output, err := exec.Command("go", "build", "-o", shop, "../../examples/shop").CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, output)
	}

	addr, log := testenv.FreeAddr(t), &harness.LogBuffer{}
	ini, err := filepath.Abs("../../examples/shop/shop.ini")
	if err != nil {
		t.Fatal(err)
	}

	cmd := exec.Command(shop, ini, "--node", "n1", "--data", "data", "--http-socket", addr, "--legion-attach-daemon", "shop echo $$ > pid; exec sleep 1000")
	cmd.Dir, cmd.Stdout, cmd.Stderr, cmd.WaitDelay = dir, log, log, time.Second
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	kill := func() { cmd.Process.Kill(); cmd.Wait() } // safe to call twice
	defer kill()

	request := func(password string) (int, string) {
		req, _ := http.NewRequest("GET", "http://"+addr+"/shop", nil)
		req.SetBasicAuth("alice", password)
		res, err := http.DefaultClient.Do(req)
		if err != nil {
			return 0, ""
		}
		defer res.Body.Close()
		body, _ := io.ReadAll(res.Body)
		return res.StatusCode, string(body)
	}

	var pid int
	harness.WaitFor(t, log, "the lord's daemon and lord function run", func() bool {
		text, _ := os.ReadFile(filepath.Join(dir, "pid"))
		pid, _ = strconv.Atoi(strings.TrimSpace(string(text)))
		return pid > 0 && strings.Contains(log.Tail(1<<20), "orders so far")
	})

	harness.WaitFor(t, log, "the node responds", func() bool { status, _ := request("guess"); return status == http.StatusUnauthorized })
	if status, body := request("secret"); status != http.StatusOK || body != "order 1 is for alice\n" {
		t.Errorf("response = %d %q, want alice's first order", status, body)
	}

	for range 5 {
		request("secret")
	}
	if status, _ := request("secret"); status != http.StatusTooManyRequests {
		t.Errorf("status after 5 orders = %d, want 429", status)
	}

	kill()
	harness.WaitFor(t, log, "the guardian kills the daemon", func() bool { return syscall.Kill(pid, 0) != nil })
	if n := strings.Count(log.Tail(1<<20), "orders so far"); n != 1 {
		t.Errorf("main ran in %d processes, want 1", n)
	}
}

// TestManagedAppsHoldRequestsDuringRestart runs managed applications, one of which is uWSGI. A request that arrives
// while an application restarts waits and then succeeds.
func TestManagedAppsHoldRequestsDuringRestart(t *testing.T) {
	t.Parallel()
	testenv.RequireProgram(t, "uwsgi")
	testenv.RequireProgram(t, "python3")

	c := harness.NewCluster(t, 1, `[uwsgi]
cache2 = name=c,items=10
app = name=own,cmd=python3 hello.py,mount=/hello
app = name=peer,cmd=uwsgi --socket %(sock) --die-on-term --plugin router_static --route-run file:filename=answer,proto=uwsgi,mount=/peer
app = name=dead,cmd=false,mount=/dead
http-timeout = 15
`, nil)

	page, err := os.ReadFile("../../docs/applications.md")
	if err != nil {
		t.Fatal(err)
	}

	_, program, _ := strings.Cut(string(page), "```python hello.py\n")
	program, _, _ = strings.Cut(program, "```")
	harness.WriteFile(t, filepath.Join(c.Dir, "hello.py"), program)
	harness.WriteFile(t, filepath.Join(c.Dir, "answer"), "from uWSGI")
	c.StartAll()
	n := c.Nodes[0]

	request := func(path string) string {
		res, err := http.Get("http://" + n.HTTP + path)
		if err != nil {
			return err.Error()
		}
		defer res.Body.Close()
		body, _ := io.ReadAll(res.Body)
		return strconv.Itoa(res.StatusCode) + " " + strings.TrimSpace(string(body))
	}

	harness.WaitFor(t, n.Log, "the node responds", func() bool { return strings.HasPrefix(request("/"), "404") })
	for _, restarted := range []bool{false, true} {
		for path, want := range map[string]string{"/hello/a": "200 /hello/a is for None", "/peer/answer": "200 from uWSGI"} {
			if got := request(path); got != want {
				t.Errorf("restarted=%t: GET %s = %q, want %q", restarted, path, got, want)
			}
		}

		if restarted {
			break
		}
		s, err := n.Status()
		if err != nil {
			t.Fatal(err)
		}

		for _, d := range s.Daemons {
			if d.PID > 0 && d.Name != "dead" {
				syscall.Kill(-d.PID, syscall.SIGKILL) // leaves a stale socket file
				harness.WaitFor(t, n.Log, "the process group exits", func() bool { return syscall.Kill(-d.PID, 0) != nil })
			}
		}
	}

	if got := request("/dead"); got != "502 Bad Gateway" {
		t.Errorf("response for an application that never listens = %q, want 502", got)
	}
	harness.WaitFor(t, n.Log, "the node logs the reason", func() bool { return strings.Contains(n.Log.Tail(1<<20), "no application worker became ready in time") })
	n.Stop()
}

// slowApp is a Python application that returns 503 for its first two seconds, and then a unique process name and its
// version.
const slowApp = `import http.server, os, socketserver, sys, time, uuid
born, name = time.monotonic(), uuid.uuid4()
class App(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        warm = time.monotonic() - born > 2
        self.send_response(200 if warm else 503)
        self.end_headers()
        self.wfile.write(f"{name} {sys.argv[1]}".encode())
    def log_message(self, *args):
        pass
socketserver.ThreadingMixIn.daemon_threads = True
server = type("Server", (socketserver.ThreadingMixIn, socketserver.UnixStreamServer), {"request_queue_size": 100})
server(os.environ["COHORT_SOCKET"], App).serve_forever()
`

// TestAppWorkersAreReplacedWithoutFailedRequests runs two workers that listen before they are ready. No request may
// fail while one worker is killed, while a touch file replaces both, or while a reload changes their command.
func TestAppWorkersAreReplacedWithoutFailedRequests(t *testing.T) {
	t.Parallel()
	testenv.RequireProgram(t, "python3")
	const ini = `[uwsgi]
app = name=slow,cmd=python3 slow.py VERSION,ready=/,instances=2,touch=release
disable-logging = true
`

	c := harness.NewCluster(t, 1, strings.ReplaceAll(ini, "VERSION", "one"), nil)
	harness.WriteFile(t, filepath.Join(c.Dir, "slow.py"), slowApp)
	harness.WriteFile(t, filepath.Join(c.Dir, "release"), "1")
	c.StartAll()
	n := c.Nodes[0]

	// two waits until exactly two workers respond and both satisfy wanted.
	two := func(what string, wanted func(name, version string) bool) map[string]bool {
		t.Helper()
		seen := map[string]bool{}
		harness.WaitFor(t, n.Log, what, func() bool {
			res, err := http.Get("http://" + n.HTTP)
			if err != nil {
				return false
			}
			defer res.Body.Close()

			body, _ := io.ReadAll(res.Body)
			if name, version, _ := strings.Cut(string(body), " "); wanted(name, version) {
				seen[name] = true
			} else {
				clear(seen)
			}
			return len(seen) == 2
		})
		return seen
	}

	first := two("both workers respond", func(string, string) bool { return true })
	load := httpcheck.StartLoad(n.HTTP, "/", 6, false)
	s, err := n.Status()
	if err != nil || len(s.Daemons) != 2 {
		t.Fatalf("%v, daemons %+v, want 2", err, s.Daemons)
	}

	syscall.Kill(-s.Daemons[0].PID, syscall.SIGKILL)
	var second map[string]bool
	harness.WaitFor(t, n.Log, "the killed worker is replaced", func() bool {
		second = two("both workers respond", func(string, string) bool { return true })
		return !maps.Equal(first, second)
	})

	harness.WriteFile(t, filepath.Join(c.Dir, "release"), "2")
	two("both workers are replaced", func(name, _ string) bool { return !first[name] && !second[name] })
	harness.WriteFile(t, c.File, strings.ReplaceAll(ini, "VERSION", "two"))
	n.Signal(syscall.SIGHUP)
	two("both workers run the new command", func(_, version string) bool { return version == "two" })
	load.Stop()

	if load.Failed.Load() > 0 {
		t.Errorf("%d of %d requests failed, the first with %s\n%s", load.Failed.Load(), load.Failed.Load()+load.Succeeded.Load(), *load.FirstFailure.Load(), n.Log.Tail(4000))
	}
	n.Stop()
}

// muleScript is a Python mule that appends each message to a file and exits on the message "die".
const muleScript = `import os, socket
while True:
    with socket.socket(socket.AF_UNIX) as s:
        s.connect(os.environ["COHORT_SOCKET"])
        message = s.makefile().read()
    if message:
        with open("got", "a") as f:
            f.write(message + "\n")
    if message == "die":
        os._exit(1)
`

// TestMuleFarmDeliversEachMessageOnce checks that a farm receives each message exactly once across reloads, and that a
// message which crashes one mule is not redelivered to another.
func TestMuleFarmDeliversEachMessageOnce(t *testing.T) {
	t.Parallel()
	testenv.RequireProgram(t, "python3")
	c := harness.NewCluster(t, 1, `[uwsgi]
mule = name=farm,cmd=python3 mule.py,instances=3,queue=1000
route = ^/(\w+)$ mule:farm $1
route-run = return:200
disable-logging = true
`, nil)

	harness.WriteFile(t, filepath.Join(c.Dir, "mule.py"), muleScript)
	c.StartAll()
	c.WaitReady()
	n := c.Nodes[0]
	want := []string{"die"}

	for i := range 300 {
		message := "m" + strconv.Itoa(i)
		if i == 150 {
			message = "die"
		} else {
			want = append(want, message)
		}

		if i%100 == 50 {
			hangUpWithExec(n)
		}
		res, err := http.Get("http://" + n.HTTP + "/" + message)
		if err != nil {
			t.Fatal(err)
		}

		res.Body.Close()
		if res.StatusCode != http.StatusOK {
			t.Fatalf("status for message %s = %s, want 200", message, res.Status)
		}
	}

	slices.Sort(want)
	var got []string
	harness.WaitFor(t, n.Log, "all messages are delivered", func() bool {
		text, _ := os.ReadFile(filepath.Join(c.Dir, "got"))
		got = strings.Fields(string(text))
		return len(got) >= len(want)
	})

	slices.Sort(got)
	if !slices.Equal(got, want) {
		t.Errorf("got %q, want each of 300 messages once", got)
	}
	n.Stop()
}

// Each message takes 1 s, so the shutdown finds one in progress and several in the queue.
func TestMuleQueueSurvivesCleanRestart(t *testing.T) {
	t.Parallel()
	testenv.RequireProgram(t, "python3")
	c := harness.NewCluster(t, 1, "[uwsgi]\nmule = name=slow,cmd=python3 mule.py\nroute = ^/(\\d)$ mule:slow $1\nroute-run = return:200\n", nil)
	slow := strings.Replace(muleScript, "    if message:\n", "    if message:\n        __import__('time').sleep(1)\n", 1)
	harness.WriteFile(t, filepath.Join(c.Dir, "mule.py"), slow)
	c.StartAll()
	c.WaitReady()
	n := c.Nodes[0]

	want := ""
	for i := range 10 {
		res, err := http.Get("http://" + n.HTTP + "/" + strconv.Itoa(i))
		if err != nil {
			t.Fatal(err)
		}
		res.Body.Close()
		want += strconv.Itoa(i) + "\n"
	}

	n.Stop()
	n.Start()
	harness.WaitFor(t, n.Log, "the last message is delivered", func() bool { return strings.Contains(c.FileText("got"), "9") })

	n.Kill()
	n.Start()
	c.WaitReady()
	n.Stop() // it would deliver a queue that the killed node had left
	if got := c.FileText("got"); got != want {
		t.Errorf("the mule finished %q, want %q", got, want)
	}
}

// exampleScripts holds, for each uWSGI 1.9.9 example file, the shell commands that a new user would run before and
// after starting the node, and their expected output. The file "node" is the node's log.
var exampleScripts = map[string]struct{ before, then, want string }{
	"limiter.ini": {
		"", `
		request() { curl -s -o /dev/null -w '%{http_code}\n' http://127.0.0.1:8080/; }
		until request | grep -q 200; do sleep 0.1; done
		for i in 2 3 4 5 6 7 8 9 10 11; do request; done | uniq
		request`, "200\n503\n",
	},
	"legion.ini": {
		"", `
		version() { printf 'version\r\nquit\r\n' | curl -s --max-time 5 telnet://127.0.0.1:$1 | cut -d ' ' -f 1; }
		until test "$(version 11311)$(version 11312)" = VERSIONVERSION; do sleep 0.1; done
		kill -9 $node
		while test "$(version 11311)$(version 11312)"; do sleep 0.1; done
		echo gone`, "gone\n",
	},
	"carddav.ini": {
		"mkdir books", `
		request() { curl -s -o /dev/null -w '%{http_code}\n' "$@"; }
		until request http://127.0.0.1:8080/ | grep -q 401; do sleep 0.1; done
		echo BEGIN:VCARD > card
		request -T card http://127.0.0.1:8080/ann.vcf
		request -u ann:secret -T card http://127.0.0.1:8080/ann.vcf
		cat books/ann.vcf`, "401\n201\nBEGIN:VCARD\n",
	},
	"touch-exec.ini": {
		"rm -f /tmp/cohort-deploy", `
		until grep -q 'node ready' node; do sleep 0.1; done
		touch /tmp/cohort-deploy
		until grep -q 'line=deploying' node; do sleep 0.1; done
		rm /tmp/cohort-deploy
		echo deployed`, "deployed\n",
	},
	"airbrake.ini": {
		"", `
		python3 -c '
import http.server
class Tracker(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        print(self.path, b"502 Bad Gateway" in self.rfile.read(int(self.headers["Content-Length"])), file=open("notice", "w"))
        self.send_response(201)
        self.end_headers()
http.server.HTTPServer(("127.0.0.1", 3000), Tracker).handle_request()' 2>/dev/null &
		tracker=$!
		until curl -s http://127.0.0.1:8080/ | grep -q 'Bad Gateway'; do sleep 0.1; done
		wait $tracker
		cat notice`, "/api/v3/projects/1/notices True\n",
	},
}

// TestExampleFilesRunUnmodified runs each example in its own network namespace, because the examples use fixed ports.
func TestExampleFilesRunUnmodified(t *testing.T) {
	testenv.RequireProgram(t, "memcached")
	testenv.RequireProgram(t, "curl")
	testenv.RequireProgram(t, "python3")
	if output, err := exec.Command("unshare", "--net", "ip", "link", "set", "lo", "up").CombinedOutput(); err != nil {
		testenv.SkipOrFail(t, "cannot create a network namespace: "+string(output))
	}

	examples, err := filepath.Abs("../../examples")
	if err != nil {
		t.Fatal(err)
	}

	for name, tt := range exampleScripts {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			script := "ip link set lo up\n" + tt.before + "\n" + harness.Binary + " run " + filepath.Join(examples, name) + " >node 2>&1 &\nnode=$!\n" + tt.then + "\nkill $node 2>/dev/null\nwait $node\ntrue"
			cmd := exec.CommandContext(ctx, "unshare", "--net", "--pid", "--fork", "--kill-child", "--mount-proc", "sh", "-c", script)
			cmd.Dir, cmd.WaitDelay = dir, time.Second
			out, err := cmd.Output()
			if err != nil || string(out) != tt.want {
				log, _ := os.ReadFile(filepath.Join(dir, "node"))
				t.Errorf("%v, printed %q, want %q; node log:\n%s", err, out, tt.want, log)
			}
		})
	}
}

// TestDaemonOptions checks the per-daemon settings: user and group, working directory, environment, touch file and
// pidfile, and that the node shuts down when a control daemon exits.
func TestDaemonOptions(t *testing.T) {
	t.Parallel()
	c := harness.NewCluster(t, 1, `[uwsgi]
attach-daemon2 = cmd=sh env.sh,name=kept,uid=0,gid=1,chdir=work,env=WHO=ann;WHAT=it,touch=release
smart-attach-daemon2 = named.pid exec sleep 1000
attach-control-daemon = until test -e end; do sleep 0.05; done
`, nil)

	if err := os.Mkdir(filepath.Join(c.Dir, "work"), 0o755); err != nil {
		t.Fatal(err)
	}
	harness.WriteFile(t, filepath.Join(c.Dir, "work", "env.sh"), "echo $WHO $WHAT $(id -g) >> output\nexec sleep 1000\n")
	harness.WriteFile(t, filepath.Join(c.Dir, "release"), "1")
	c.StartAll()
	n := c.Nodes[0]
	output := func() string {
		text, _ := os.ReadFile(filepath.Join(c.Dir, "work", "output"))
		return string(text)
	}

	harness.WaitFor(t, n.Log, "the daemon runs with its environment, group and directory", func() bool { return output() == "ann it 1\n" })
	c.WaitReady()
	s, err := n.Status()
	if err != nil || len(s.Daemons) != 3 {
		t.Fatalf("%v, daemons %+v, want 3", err, s.Daemons)
	}

	pid, err := os.ReadFile(filepath.Join(c.Dir, "named.pid"))
	if err != nil || strings.TrimSpace(string(pid)) != strconv.Itoa(s.Daemons[1].PID) {
		t.Errorf("pidfile contains %q (%v), want %d", pid, err, s.Daemons[1].PID)
	}

	harness.WriteFile(t, filepath.Join(c.Dir, "release"), "2")
	harness.WaitFor(t, n.Log, "the daemon restarts", func() bool { return output() == "ann it 1\nann it 1\n" })
	if !n.Running() {
		t.Fatal("the node exited when a daemon was restarted")
	}

	harness.WriteFile(t, filepath.Join(c.Dir, "end"), "")
	harness.WaitFor(t, n.Log, "the node exits after its control daemon", func() bool { return !n.Running() })
	if code := n.Cmd.ProcessState.ExitCode(); code != 0 {
		t.Errorf("exit code = %d, want 0", code)
	}
}
