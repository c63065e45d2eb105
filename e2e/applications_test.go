//go:build integration

package e2e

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

	"github.com/cohortd/cohort/internal/testenv"
)

// The ten lines of examples/hello are a whole node.
func TestSmallestProgram(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	if said, err := exec.Command("go", "build", "-o", dir+"/hello", "../examples/hello").CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, said)
	}
	addr, log := testenv.Addr(t), &logBuffer{}
	cmd := exec.Command(dir+"/hello", "--http-socket", addr)
	cmd.Dir, cmd.Stdout, cmd.Stderr, cmd.WaitDelay = dir, log, log, time.Second
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	defer cmd.Process.Kill()
	waitFor(t, log, "it answers", func() bool {
		res, err := http.Get("http://" + addr + "/hello/world")
		if err != nil {
			return false
		}
		defer res.Body.Close()
		body, _ := io.ReadAll(res.Body)
		return string(body) == "hello from /hello/world\n"
	})
	cmd.Process.Signal(syscall.SIGTERM)
	if err := cmd.Wait(); err != nil {
		t.Errorf("after SIGTERM it ends with %v, want 0\n%s", err, log.tail(4000))
	}
}

// The program of examples/shop runs as it stands. Importing the package is enough for its guardians: what it runs as lord is
// gone after kill -9, and nothing of main ran twice.
func TestGoProgramWithANodeInside(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	shop := filepath.Join(dir, "shop")
	if said, err := exec.Command("go", "build", "-o", shop, "../examples/shop").CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, said)
	}
	addr, log := testenv.Addr(t), &logBuffer{}
	ini, err := filepath.Abs("../examples/shop/shop.ini")
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command(shop, ini, "--node", "n1", "--data", "data", "--http-socket", addr, "--legion-attach-daemon", "shop echo $$ > pid; exec sleep 1000")
	cmd.Dir, cmd.Stdout, cmd.Stderr, cmd.WaitDelay = dir, log, log, time.Second
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	dead := func() { cmd.Process.Kill(); cmd.Wait() } // a second time does nothing
	defer dead()

	ask := func(password string) (int, string) {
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
	waitFor(t, log, "the daemon of the lord runs, and so does the function", func() bool {
		text, _ := os.ReadFile(filepath.Join(dir, "pid"))
		pid, _ = strconv.Atoi(strings.TrimSpace(string(text)))
		return pid > 0 && strings.Contains(log.tail(1<<20), "orders so far")
	})
	waitFor(t, log, "the node answers", func() bool { status, _ := ask("guess"); return status == http.StatusUnauthorized })
	if status, body := ask("secret"); status != http.StatusOK || body != "order 1 is for alice\n" {
		t.Errorf("the answer is %d %q, want the first order of alice", status, body)
	}
	for range 5 {
		ask("secret")
	}
	if status, _ := ask("secret"); status != http.StatusTooManyRequests {
		t.Errorf("after 5 orders the answer is %d, want 429", status)
	}
	dead()
	waitFor(t, log, "the guardian ends the daemon", func() bool { return syscall.Kill(pid, 0) != nil })
	if n := strings.Count(log.tail(1<<20), "orders so far"); n != 1 {
		t.Errorf("main ran in %d processes, want 1", n)
	}
}

func waitFor(t *testing.T, log *logBuffer, what string, holds func() bool) {
	t.Helper()
	for end := time.Now().Add(patience); !holds(); time.Sleep(20 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("not within %s: %s\n%s", patience, what, log.tail(4000))
		}
	}
}

// Programs beside the node, one of them uWSGI itself. Whoever asks while one of them is started again has to wait, and gets
// an answer.
func TestProgramsBesideTheNode(t *testing.T) {
	t.Parallel()
	testenv.Program(t, "uwsgi")
	testenv.Program(t, "python3")
	c := newCrew(t, 1, `[uwsgi]
cache2 = name=c,items=10
app = name=own,cmd=python3 hello.py,mount=/hello
app = name=peer,cmd=uwsgi --socket %(sock) --die-on-term --plugin router_static --route-run file:filename=answer,proto=uwsgi,mount=/peer
app = name=dead,cmd=false,mount=/dead
http-timeout = 15
`, nil)
	page, err := os.ReadFile("../docs/applications.md")
	if err != nil {
		t.Fatal(err)
	}
	_, program, _ := strings.Cut(string(page), "```python hello.py\n")
	program, _, _ = strings.Cut(program, "```")
	write(t, filepath.Join(c.dir, "hello.py"), program)
	write(t, filepath.Join(c.dir, "answer"), "from uWSGI")
	c.startAll()
	n := c.nodes[0]
	ask := func(path string) string {
		res, err := http.Get("http://" + n.http + path)
		if err != nil {
			return err.Error()
		}
		defer res.Body.Close()
		body, _ := io.ReadAll(res.Body)
		return strconv.Itoa(res.StatusCode) + " " + strings.TrimSpace(string(body))
	}
	waitFor(t, n.log, "the node answers", func() bool { return strings.HasPrefix(ask("/"), "404") })
	for _, again := range []bool{false, true} {
		for path, want := range map[string]string{"/hello/a": "200 /hello/a is for None", "/peer/answer": "200 from uWSGI"} {
			if got := ask(path); got != want {
				t.Errorf("started again: %t: %s is answered %q, want %q", again, path, got, want)
			}
		}
		if again {
			break
		}
		s, err := n.status()
		if err != nil {
			t.Fatal(err)
		}
		for _, d := range s.Daemons {
			if d.PID > 0 && d.Name != "dead" {
				syscall.Kill(-d.PID, syscall.SIGKILL) // its socket stays behind
				waitFor(t, n.log, "all of it is gone", func() bool { return syscall.Kill(-d.PID, 0) != nil })
			}
		}
	}
	if got := ask("/dead"); got != "502 Bad Gateway" {
		t.Errorf("a program that never listens is answered %q, want 502", got)
	}
	waitFor(t, n.log, "the log has the reason", func() bool { return strings.Contains(n.log.tail(1<<20), "no application worker became ready in time") })
	n.stop()
}

// slowApp is an application that answers 503 until it has read its data, and then with a name of its own and its version.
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

// Two processes of an application, which listen before they are ready: no request fails while one
// of them is killed, while both are exchanged since a file was touched, and while both are since the ini has another command.
func TestProcessesOfAnApplication(t *testing.T) {
	t.Parallel()
	testenv.Program(t, "python3")
	const ini = `[uwsgi]
app = name=slow,cmd=python3 slow.py VERSION,ready=/,instances=2,touch=release
disable-logging = true
`
	c := newCrew(t, 1, strings.ReplaceAll(ini, "VERSION", "one"), nil)
	write(t, filepath.Join(c.dir, "slow.py"), slowApp)
	write(t, filepath.Join(c.dir, "release"), "1")
	c.startAll()
	n := c.nodes[0]
	// two waits until two processes answer, of which wanted is true, and no other.
	two := func(what string, wanted func(name, version string) bool) map[string]bool {
		t.Helper()
		seen := map[string]bool{}
		waitFor(t, n.log, what, func() bool {
			res, err := http.Get("http://" + n.http)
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
	first := two("both answer", func(string, string) bool { return true })
	load := startFlood(n.http, "/", 6, false)
	s, err := n.status()
	if err != nil || len(s.Daemons) != 2 {
		t.Fatalf("%v, daemons %+v, want 2", err, s.Daemons)
	}
	syscall.Kill(-s.Daemons[0].PID, syscall.SIGKILL)
	var second map[string]bool
	waitFor(t, n.log, "another process takes the place of the killed one", func() bool {
		second = two("both answer", func(string, string) bool { return true })
		return !maps.Equal(first, second)
	})
	write(t, filepath.Join(c.dir, "release"), "2")
	two("both are exchanged", func(name, _ string) bool { return !first[name] && !second[name] })
	write(t, c.file, strings.ReplaceAll(ini, "VERSION", "two"))
	n.signal(syscall.SIGHUP)
	two("both run as the ini has it now", func(_, version string) bool { return version == "two" })
	load.stop()
	if load.failed.Load() > 0 {
		t.Errorf("%d of %d requests failed, the first with %s\n%s", load.failed.Load(), load.failed.Load()+load.answered.Load(), *load.first.Load(), n.log.tail(4000))
	}
	n.stop()
}

// hoarder writes down each message, and dies of one.
const hoarder = `import os, socket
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

// A farm gets each message once, although the node reads its ini anew and becomes another program meanwhile, and a message
// of which a process dies kills no other one.
func TestFarmOfPrograms(t *testing.T) {
	t.Parallel()
	testenv.Program(t, "python3")
	c := newCrew(t, 1, `[uwsgi]
mule = name=farm,cmd=python3 hoarder.py,instances=3,queue=1000
route = ^/(\w+)$ mule:farm $1
route-run = return:200
disable-logging = true
`, nil)
	write(t, filepath.Join(c.dir, "hoarder.py"), hoarder)
	c.startAll()
	c.ready()
	n := c.nodes[0]
	want := []string{"die"}
	for i := range 300 {
		message := "m" + strconv.Itoa(i)
		if i == 150 {
			message = "die"
		} else {
			want = append(want, message)
		}
		if i%100 == 50 {
			n.signal(syscall.SIGHUP)
		}
		res, err := http.Get("http://" + n.http + "/" + message)
		if err != nil {
			t.Fatal(err)
		}
		res.Body.Close()
		if res.StatusCode != http.StatusOK {
			t.Fatalf("%s is answered %s", message, res.Status)
		}
	}
	slices.Sort(want)
	var got []string
	waitFor(t, n.log, "all messages are there", func() bool {
		text, _ := os.ReadFile(filepath.Join(c.dir, "got"))
		got = strings.Fields(string(text))
		return len(got) >= len(want)
	})
	slices.Sort(got)
	if !slices.Equal(got, want) {
		t.Errorf("got %q, want each of 300 messages once", got)
	}
	n.stop()
}

// shipped is what a newcomer does with the examples of uWSGI 1.9.9, each of which runs as it stands, and what he sees. node
// is the log of the node.
var shipped = map[string]struct{ before, then, want string }{
	"limiter.ini": {
		"", `
		ask() { curl -s -o /dev/null -w '%{http_code}\n' http://127.0.0.1:8080/; }
		until ask | grep -q 200; do sleep 0.1; done
		for i in 2 3 4 5 6 7 8 9 10 11; do ask; done | uniq
		ask`, "200\n503\n",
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
		ask() { curl -s -o /dev/null -w '%{http_code}\n' "$@"; }
		until ask http://127.0.0.1:8080/ | grep -q 401; do sleep 0.1; done
		echo BEGIN:VCARD > card
		ask -T card http://127.0.0.1:8080/ann.vcf
		ask -u ann:secret -T card http://127.0.0.1:8080/ann.vcf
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
        print(self.path, b"502 Bad Gateway" in self.rfile.read(int(self.headers["Content-Length"])), file=open("told", "w"))
        self.send_response(201)
        self.end_headers()
http.server.HTTPServer(("127.0.0.1", 3000), Tracker).handle_request()' 2>/dev/null &
		tracker=$!
		until curl -s http://127.0.0.1:8080/ | grep -q 'Bad Gateway'; do sleep 0.1; done
		wait $tracker
		cat told`, "/api/v3/projects/1/notices True\n",
	},
}

// The examples of the release run word for word, in a network of their own: they name ports.
func TestExamplesAsTheyStand(t *testing.T) {
	testenv.Program(t, "memcached")
	testenv.Program(t, "curl")
	testenv.Program(t, "python3")
	if said, err := exec.Command("unshare", "--net", "ip", "link", "set", "lo", "up").CombinedOutput(); err != nil {
		testenv.Missing(t, "no network of one's own: "+string(said))
	}
	examples, err := filepath.Abs("../examples")
	if err != nil {
		t.Fatal(err)
	}
	for name, tt := range shipped {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			script := "ip link set lo up\n" + tt.before + "\n" + binary + " run " + filepath.Join(examples, name) + " >node 2>&1 &\nnode=$!\n" + tt.then + "\nkill $node 2>/dev/null\nwait $node\ntrue"
			cmd := exec.CommandContext(ctx, "unshare", "--net", "--pid", "--fork", "--kill-child", "--mount-proc", "sh", "-c", script)
			cmd.Dir, cmd.WaitDelay = dir, time.Second
			out, err := cmd.Output()
			if err != nil || string(out) != tt.want {
				log, _ := os.ReadFile(filepath.Join(dir, "node"))
				t.Errorf("%v, printed %q, want %q; the log of the node:\n%s", err, out, tt.want, log)
			}
		})
	}
}

// More can be said of a daemon than its command: who it is, where it begins and what it finds there, which file brings a new
// process, and that the node does not go on without it.
func TestDaemonsByKeys(t *testing.T) {
	t.Parallel()
	c := newCrew(t, 1, `[uwsgi]
attach-daemon2 = cmd=sh said.sh,name=kept,uid=0,gid=1,chdir=work,env=WHO=ann;WHAT=it,touch=release
smart-attach-daemon2 = named.pid exec sleep 1000
attach-control-daemon = until test -e end; do sleep 0.05; done
`, nil)
	if err := os.Mkdir(filepath.Join(c.dir, "work"), 0o755); err != nil {
		t.Fatal(err)
	}
	write(t, filepath.Join(c.dir, "work", "said.sh"), "echo $WHO $WHAT $(id -g) >> said\nexec sleep 1000\n")
	write(t, filepath.Join(c.dir, "release"), "1")
	c.startAll()
	n := c.nodes[0]
	said := func() string {
		text, _ := os.ReadFile(filepath.Join(c.dir, "work", "said"))
		return string(text)
	}
	waitFor(t, n.log, "the daemon has what it was given", func() bool { return said() == "ann it 1\n" })
	c.ready()
	s, err := n.status()
	if err != nil || len(s.Daemons) != 3 {
		t.Fatalf("%v, daemons %+v, want 3", err, s.Daemons)
	}
	pid, err := os.ReadFile(filepath.Join(c.dir, "named.pid"))
	if err != nil || strings.TrimSpace(string(pid)) != strconv.Itoa(s.Daemons[1].PID) {
		t.Errorf("the pidfile has %q, %v; the daemon is %d", pid, err, s.Daemons[1].PID)
	}
	write(t, filepath.Join(c.dir, "release"), "2")
	waitFor(t, n.log, "a new process", func() bool { return said() == "ann it 1\nann it 1\n" })
	if !n.running() {
		t.Fatal("the node ended with a daemon that was exchanged")
	}
	write(t, filepath.Join(c.dir, "end"), "")
	waitFor(t, n.log, "the node ends with the daemon that it needs", func() bool { return !n.running() })
	if code := n.cmd.ProcessState.ExitCode(); code != 0 {
		t.Errorf("it ended with %d, want 0", code)
	}
}
