//go:build integration

package overload

import (
	"bytes"
	"cmp"
	"fmt"
	"image"
	"image/png"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"golang.org/x/net/websocket"
	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/e2e/internal/httpcheck"
	"github.com/cohortd/cohort/internal/testenv"
	"github.com/cohortd/cohort/internal/testenv/cgroup"
	"github.com/cohortd/cohort/internal/testenv/testservers"
)

const (
	imageSize      = 60_000
	downloadSize   = 10_000_000
	cachedPageSize = 200_000
	scriptSize     = 300_000

	loadTestMemory = 2 << 30 // the default memory of a gateway
)

// loadTestApp is an asynchronous upstream that accepts HTTP/1 and HTTP/2.
type loadTestApp struct {
	addr          string
	image         []byte
	imageRequests atomic.Int64
	textRequests  atomic.Int64  // for pages and scripts
	release       chan struct{} // closing it ends the event streams, and lets the gRPC stream be read
	testEnded     <-chan struct{}
}

func startLoadTestApp(t *testing.T) *loadTestApp {
	t.Helper()
	var pixel bytes.Buffer
	if err := png.Encode(&pixel, image.NewGray(image.Rect(0, 0, 1, 1))); err != nil {
		t.Fatal(err)
	}
	a := &loadTestApp{image: make([]byte, imageSize), release: make(chan struct{}), testEnded: t.Context().Done()}
	copy(a.image, pixel.Bytes()) // decoders ignore the padding

	server := httptest.NewUnstartedServer(a)
	server.Config.Protocols = new(http.Protocols)
	server.Config.Protocols.SetHTTP1(true)
	server.Config.Protocols.SetUnencryptedHTTP2(true)
	// As in a gRPC server, one unread stream cannot fill the window of its connection.
	server.Config.HTTP2 = &http.HTTP2Config{MaxReceiveBufferPerStream: 256 << 10}
	server.Start()
	t.Cleanup(server.Close)

	a.addr = server.Listener.Addr().String()
	return a
}

func (a *loadTestApp) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	awaitRelease := func() {
		select {
		case <-a.release:
		case <-r.Context().Done():
		}
	}

	switch r.URL.Path {
	case "/gallery":
		io.WriteString(w, `<!DOCTYPE html><link rel="icon" href="data:,"><body>`)

	case "/image.png":
		a.imageRequests.Add(1)
		w.Header().Set("Content-Length", fmt.Sprint(imageSize))
		w.Write(a.image)

	case "/article":
		a.textRequests.Add(1)
		w.Header().Set("Cache-Control", "public") // the clients send a cookie
		io.WriteString(w, sampleText()[:cachedPageSize])

	case "/script.js":
		a.textRequests.Add(1)
		io.WriteString(w, sampleText())

	case "/download":
		w.Header().Set("Content-Length", fmt.Sprint(downloadSize))
		io.Copy(w, zeroBytes(downloadSize))

	case "/events":
		w.Header().Set("Content-Type", "text/event-stream")
		w.Header().Set("X-Accel-Buffering", "no")
		io.WriteString(w, "data: first\n\n")
		http.NewResponseController(w).Flush()
		awaitRelease()
		io.WriteString(w, "data: last\n\n")

	case "/socket":
		websocket.Handler(func(conn *websocket.Conn) { io.CopyBuffer(conn, conn, make([]byte, 64)) }).ServeHTTP(w, r)

	case "/push": // like a server that only sends, it does not respond to a close frame
		websocket.Handler(func(*websocket.Conn) { <-a.testEnded }).ServeHTTP(w, r)

	case "/slow":
		size, _ := io.Copy(io.Discard, r.Body) // the client checks the size
		time.Sleep(300 * time.Millisecond)
		fmt.Fprint(w, size)

	case "/unresponsive":
		awaitRelease()

	case "/grpc/Stream":
		awaitRelease()
		fallthrough

	default:
		size, _ := io.Copy(io.Discard, r.Body) // the client checks the size
		fmt.Fprint(w, size)
	}
}

// loadTestSetup describes a gateway and its upstream.
type loadTestSetup struct {
	memory  int64  // the limit of the cgroup; the default is 2 GiB
	wsgi    string // "gunicorn" or "uwsgi", with two workers; the default upstream is a loadTestApp
	options string // additional configuration of cohort
	tmpdir  string // cohort's TMPDIR; the default is on disk
}

// loadTestGateway is cohort or nginx with an HTTPS listener, in a memory cgroup.
type loadTestGateway struct {
	t      *testing.T
	addr   string
	pid    int
	memory int64
	cgroup cgroup.Group
	app    *loadTestApp
	dir    string // on disk; holds the static image and the WSGI application

	cert, key string
	plainAddr string // of an additional listener without TLS, if the test has configured one

	node    *harness.Node // nil for nginx
	metrics string
}

// newLoadTestGateway prepares what cohort and nginx have in common.
func newLoadTestGateway(t *testing.T, setup loadTestSetup) *loadTestGateway {
	t.Helper()
	var files unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_NOFILE, &files); err != nil || files.Max < 20_000 {
		testenv.SkipOrFail(t, "the hard descriptor limit must be at least 20,000")
	}
	if setup.wsgi != "" {
		testenv.RequireProgram(t, setup.wsgi)
	}

	g := &loadTestGateway{t: t, addr: testenv.FreeAddr(t), app: startLoadTestApp(t), dir: diskDir(t)}
	g.memory = cmp.Or(setup.memory, loadTestMemory)
	g.cgroup = cgroup.New(t, g.memory)

	harness.WriteFile(t, g.dir+"/static.png", string(g.app.image))
	if err := os.CopyFS(g.dir, os.DirFS("testdata/gatewayload")); err != nil {
		t.Fatal(err)
	}

	tlsServer := httptest.NewTLSServer(nil)
	tlsServer.Close()
	g.cert, g.key = harness.WriteKeyPair(t, tlsServer.TLS.Certificates[0])
	return g
}

// scaled converts a number of clients for loadTestMemory in proportion to the memory of g. It rounds up.
func (g *loadTestGateway) scaled(clients int64) int {
	return int((clients*g.memory + loadTestMemory - 1) / loadTestMemory)
}

// diskDir returns a temporary directory that is not on tmpfs.
func diskDir(t *testing.T) string {
	t.Helper()
	for _, parent := range []string{os.TempDir(), "/var/tmp"} {
		var fs unix.Statfs_t
		if err := unix.Statfs(parent, &fs); err != nil || fs.Type == unix.TMPFS_MAGIC {
			continue
		}

		dir, err := os.MkdirTemp(parent, "cohort-load-")
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { os.RemoveAll(dir) })
		return dir
	}

	testenv.SkipOrFail(t, "no temporary directory is on disk")
	return ""
}

func startLoadTestNode(t *testing.T, setup loadTestSetup) *loadTestGateway {
	t.Helper()
	g := newLoadTestGateway(t, setup)
	g.metrics = testenv.FreeAddr(t)

	upstream := fmt.Sprintf("static-map = /static.png=%s/static.png\nroute = ^/grpc/ proxy:h2c://%s\nhttp-to = %[2]s", g.dir, g.app.addr)
	if setup.wsgi != "" {
		upstream = fmt.Sprintf("wsgi-file = %s/upload.py\nwsgi-server = %s\nprocesses = 2", g.dir, setup.wsgi)
	}
	c := harness.NewCluster(t, 1, fmt.Sprintf("[cohort]\ndisable-logging = true\nhttps = %s,%s,%s\nhttp-metrics = %s\n%s\n%s\n",
		g.addr, g.cert, g.key, g.metrics, setup.options, upstream), nil)

	g.node = c.Nodes[0]
	g.node.Data = g.dir + "/data" // on tmpfs, the Raft log would count toward the memory limit
	g.node.HTTP = ""              // the option would replace the listener of the file
	g.node.Wrapper = append(g.cgroup.Wrapper(), "env", "-u", "GOGC", "TMPDIR="+cmp.Or(setup.tmpdir, g.dir))
	c.StartAll()
	c.WaitReady()
	g.pid = g.node.Cmd.Process.Pid

	harness.WaitUntil(t, "the application responds", func() bool {
		if !g.node.Running() {
			t.Fatal("the node has exited")
		}
		return g.probe() == nil
	})
	return g
}

const loadTestNginxConfig = `daemon off;
master_process off;
pid nginx.pid;
error_log stderr;
events { worker_connections 19000; }
http {
	access_log off;
	client_max_body_size 0;
	client_body_temp_path body;
	proxy_temp_path proxy;
	fastcgi_temp_path fastcgi;
	uwsgi_temp_path uwsgi;
	scgi_temp_path scgi;

	map $http_upgrade $connection_option { default upgrade; "" close; }
	proxy_http_version 1.1;
	proxy_set_header Upgrade $http_upgrade;
	proxy_set_header Connection $connection_option;
	uwsgi_param REQUEST_METHOD $request_method;
	uwsgi_param CONTENT_LENGTH $content_length;
	uwsgi_param SERVER_PROTOCOL $server_protocol;

	server {
		listen %s ssl http2 backlog=4096;
		ssl_certificate %s;
		ssl_certificate_key %s;
		location = /static.png { root .; }
		location / { %s; }
	}
}
`

func startLoadTestNginx(t *testing.T, setup loadTestSetup) *loadTestGateway {
	t.Helper()
	nginx := testenv.RequireProgram(t, "nginx")
	prlimit := testenv.RequireProgram(t, "prlimit")
	g := newLoadTestGateway(t, setup)

	run := func(ready func() bool, args ...string) (pid int) {
		args = append(g.cgroup.Wrapper(), args...)
		cmd := exec.Command(args[0], args[1:]...)
		cmd.Dir = g.dir
		cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
		testservers.Run(t, cmd, ready)
		t.Cleanup(func() { unix.Kill(-cmd.Process.Pid, unix.SIGKILL) }) // includes the workers
		return cmd.Process.Pid
	}

	socket := g.dir + "/app.sock"
	pass := "proxy_pass http://" + g.app.addr
	switch setup.wsgi {
	case "gunicorn":
		run(nil, "gunicorn", "--workers", "2", "--bind", "unix:"+socket, "upload")
		pass = "proxy_pass http://unix:" + socket
	case "uwsgi":
		run(nil, "uwsgi", "--plugin", "python3", "--processes", "2", "--socket", socket, "--wsgi-file", "upload.py")
		pass = "uwsgi_pass unix:" + socket
	}

	harness.WriteFile(t, g.dir+"/nginx.conf", fmt.Sprintf(loadTestNginxConfig, g.addr, g.cert, g.key, pass))
	g.pid = run(func() bool { return g.probe() == nil }, prlimit, "--nofile=20000", nginx, "-p", g.dir, "-c", "nginx.conf")
	return g
}

// measure runs a load, and logs its duration and the peak resident memory of the gateway.
func (g *loadTestGateway) measure(load func(*loadTestGateway)) (peakMiB int) {
	g.t.Helper()
	start := time.Now()
	load(g)

	g.cgroup.ExpectNoOOMKill(g.t)
	peakMiB = peakResidentMiB(g.t, g.pid)
	g.t.Logf("the load took %.1f s; the peak resident memory is %d MiB", time.Since(start).Seconds(), peakMiB)
	return peakMiB
}

// overloads returns how often the node has closed or refused a request for lack of a resource.
func (g *loadTestGateway) overloads(resource string) float64 {
	g.t.Helper()
	for name, value := range httpcheck.ScrapeTotals(g.t, g.metrics) {
		if strings.HasPrefix(name, "cohort_http_overload_total{") && strings.Contains(name, `resource="`+resource+`"`) {
			return value
		}
	}
	g.t.Errorf("cohort_http_overload_total has no series for %s", resource)
	return 0
}

// expectNoOverload checks that no bound has closed a connection or refused a request.
func (g *loadTestGateway) expectNoOverload() {
	g.t.Helper()
	for _, resource := range []string{"memory", "descriptors", "spool"} {
		if n := g.overloads(resource); n != 0 {
			g.t.Errorf("the node counted %v overloads of %s, want 0", n, resource)
		}
	}

	totals := httpcheck.ScrapeTotals(g.t, g.metrics)
	for _, name := range []string{"cohort_overload_closed_total", "cohort_overload_refused_total"} {
		if n, ok := totals[name]; !ok || n != 0 {
			g.t.Errorf("%s is %v (present: %t), want 0", name, n, ok)
		}
	}
}

// peakResidentMiB returns the peak resident memory of a running process.
func peakResidentMiB(t *testing.T, pid int) int {
	t.Helper()
	status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))

	var kiB int
	if _, err := fmt.Sscan(harness.ProcStatusField(status, "VmHWM"), &kiB); err != nil {
		t.Fatalf("read the peak memory of process %d, which may have exited: %v", pid, err)
	}
	return kiB >> 10
}
