//go:build integration

package operations

import (
	"errors"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/e2e/internal/harness"
)

const refusedLink = "untrusted symbolic link"

// linkSite is a node with the user and capabilities of the packaged unit. In its working directory, app belongs to the
// application's user, and shared to the node's. The node can write to both.
type linkSite struct {
	*harness.Cluster
	node *harness.Node
}

func newLinkSite(t *testing.T, ini string) linkSite {
	t.Parallel()
	c := harness.NewCluster(t, 1, "[cohort]\n"+ini, nil)
	harness.RunAsServiceUser(c, harness.UnitCapabilities)

	s := linkSite{c, c.Nodes[0]}
	s.mkdir("app", harness.DaemonUID, 0o775)
	s.mkdir("shared", harness.NodeUID, 0o700)
	s.mkdir(s.node.Data, harness.NodeUID, 0o700)
	return s
}

func (s linkSite) must(errs ...error) {
	s.T.Helper()
	if err := errors.Join(errs...); err != nil {
		s.T.Fatal(err)
	}
}

// path returns the absolute path of name, in which DATA stands for the data directory.
func (s linkSite) path(name string) string {
	if rest, found := strings.CutPrefix(name, "DATA"); found {
		return s.node.Data + rest
	}
	if filepath.IsAbs(name) {
		return name
	}
	return filepath.Join(s.Dir, name)
}

func (s linkSite) mkdir(name string, owner int, mode os.FileMode) {
	dir := s.path(name)
	s.must(os.MkdirAll(dir, mode), os.Chmod(dir, mode), os.Chown(dir, owner, harness.NodeUID))
}

// link replaces name with a link of the application's user.
func (s linkSite) link(name, target string) {
	link := s.path(name)
	s.must(os.RemoveAll(link), os.Symlink(s.path(target), link), os.Lchown(link, harness.DaemonUID, -1))
}

// serve runs an HTTP server on a socket that every user can reach. It returns the number of its connections.
func (s linkSite) serve(name string, owner int) *atomic.Int32 {
	l, err := net.Listen("unix", s.path(name))
	s.must(err, os.Chmod(s.path(name), 0o666), os.Chown(s.path(name), owner, -1))

	connections := new(atomic.Int32)
	server := &http.Server{
		Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, name) }),
		ConnState: func(_ net.Conn, state http.ConnState) {
			if state == http.StateNew {
				connections.Add(1)
			}
		},
	}
	server.SetKeepAlivesEnabled(false)
	go server.Serve(l)
	s.T.Cleanup(func() { server.Close() })
	return connections
}

func (s linkSite) start() {
	s.StartAll()
	s.WaitReady()
}

func (s linkSite) get(path string) (status int, body string) {
	s.T.Helper()
	client := http.Client{Timeout: 10 * time.Second, Transport: &http.Transport{DisableKeepAlives: true}}
	resp, err := client.Get("http://" + s.node.HTTP + path)
	s.must(err)
	defer resp.Body.Close()

	text, err := io.ReadAll(resp.Body)
	s.must(err)
	return resp.StatusCode, string(text)
}

func (s linkSite) wantStatus(path string, want int) {
	s.T.Helper()
	if status, body := s.get(path); status != want {
		s.T.Fatalf("GET %s: %d %.80q, want %d", path, status, body, want)
	}
}

func (s linkSite) waitLog(text string) {
	s.T.Helper()
	harness.WaitUntil(s.T, "the log has "+text, func() bool { return strings.Contains(s.node.Log.String(), text) })
}

func (s linkSite) waitFile(name, text string) {
	s.T.Helper()
	harness.WaitUntil(s.T, name+" has "+text, func() bool { return strings.Contains(s.FileText(name), text) })
}

func TestUpstreamLinkReachesOnlyApplication(t *testing.T) {
	s := newLinkSite(t, `route = ^/uwsgi uwsgi:app/web.sock,0,0
route = ^/fcgi fcgi:app/web.sock
route = ^/scgi scgi:app/web.sock
route = ^/http http:app/web.sock
route = ^/parent proxy:app/run/root.sock
route = ^/direct proxy:./root.sock
http-to = app/web.sock
`)
	const otherNodeUID = 64003
	toRoot := s.serve("root.sock", 0)
	toVoter := s.serve("voter.sock", otherNodeUID)
	s.serve("app/blue.sock", harness.DaemonUID)
	s.link("app/run", ".")
	s.start()

	for _, target := range []string{"DATA/" + api.SocketName, "root.sock", "voter.sock"} {
		s.link("app/web.sock", target)
		for _, path := range []string{"/v1/status", "/uwsgi", "/fcgi", "/scgi", "/http", "/parent"} {
			s.wantStatus(path, http.StatusBadGateway)
		}
	}
	s.waitLog(refusedLink)
	if n := toRoot.Load() + toVoter.Load(); n != 0 {
		t.Errorf("the refused sockets received %d connections", n)
	}

	s.wantStatus("/direct", http.StatusOK)
	s.link("app/web.sock", "app/blue.sock")
	s.wantStatus("/", http.StatusOK)
	s.must(os.Lchown(s.path("app/run"), 0, 0))
	s.wantStatus("/parent", http.StatusOK)
}

func TestErrorPageLinkServesNoSecret(t *testing.T) {
	s := newLinkSite(t, "error-page-404 = app/404.html\n")
	s.must(os.WriteFile(s.path("page"), []byte("custom"), 0o644), os.Chmod(s.path("page"), 0o644))
	s.must(os.Chown(s.path("page"), harness.DaemonUID, -1))
	s.must(syscall.Mkfifo(s.path("app/fifo"), 0o644), os.Chmod(s.path("app/fifo"), 0o644))
	s.start()

	_, standard := s.get("/")
	for _, tt := range []struct{ target, want string }{
		{"page", "custom"},
		{"secret", standard},
		{"node.ini", standard},
		{"/proc/self/cmdline", standard},
		{"app/fifo", standard},
		{"/etc/passwd", standard},
	} {
		s.link("app/404.html", tt.target)
		if status, body := s.get("/"); status != http.StatusNotFound || body != tt.want {
			t.Fatalf("link to %s: %d %q, want 404 %q", tt.target, status, body, tt.want)
		}
	}
	s.waitLog(refusedLink)

	s.must(os.Remove(s.path("app/404.html")), os.Link(s.path("secret"), s.path("app/404.html")))
	if _, body := s.get("/"); body != standard {
		t.Fatalf("hard link to the secret: %q, want %q", body, standard)
	}
}

func TestShareReplacedByLinkServesNoSecret(t *testing.T) {
	s := newLinkSite(t, "webdav-mount = app/share\nhttp-socket-modifier1 = 35\n")
	s.link("app/share", "shared")
	s.start()
	s.wantStatus("/secret", http.StatusNotFound)

	s.link("app/share", ".")
	harness.WaitUntil(t, "the node refuses the share", func() bool {
		if status, _ := s.get("/secret"); status == http.StatusOK {
			t.Fatal("the share serves the secret")
		}
		return strings.Contains(s.node.Log.String(), "would expose")
	})
}

func TestLogReopenRefusesLinkAndKeepsOldFile(t *testing.T) {
	s := newLinkSite(t, "logto = /dev/stdout\nreq-logger = file:app/log/requests.log\nlog-format = %(uri)\nlogfile-chmod = 644\n")
	s.node.Wrapper = append(s.node.Wrapper, "sh", "-c", `exec "$@" >>out 2>&1`, "sh") // the node cannot open a pipe of root
	s.link("app/log", "shared")
	s.start()
	secret := s.FileText("secret")

	s.link("app/requests.log", "secret")
	for _, dir := range []string{"app", "DATA"} {
		s.link("app/log", dir)
		s.node.ReloadWith(s.FileText("node.ini"), "swap")
		s.get("/after-" + dir)
		s.waitFile("shared/requests.log", "/after-"+dir)
	}

	s.waitFile("out", refusedLink)
	if s.FileText("secret") != secret || harness.Exists(s.path("DATA/requests.log")) {
		t.Error("the log was written to the node's files")
	}
}

func TestRotationAndToFileRefuseLink(t *testing.T) {
	s := newLinkSite(t, `req-logger = file:app/dir/secret
log-format = %(uri)
log-maxsize = 10
route-run = tofile:filename=app/dir${PATH_INFO}
route-run = proxy:app/web.sock
`)
	s.serve("app/web.sock", harness.DaemonUID)
	s.link("app/dir", "shared")
	s.start()
	before := s.FileText("secret") + s.FileText("node.ini")

	s.link("app/dir", ".")
	for _, path := range []string{"/node.ini", "/created", "/last"} {
		s.wantStatus(path, http.StatusOK)
	}
	s.node.Stop()
	if s.FileText("secret")+s.FileText("node.ini") != before || harness.Exists(s.path("created")) {
		t.Error("the node's files were changed")
	}
	s.waitFile("shared/secret", "/last")
}

func TestStartRefusesLink(t *testing.T) {
	const cache = "cache2 = name=c,items=10\n"
	for name, tt := range map[string]struct{ ini, target, want string }{
		"log":         {"req-logger = file:app/link", "secret", refusedLink},
		"log folder":  {"req-logger = file:app/link/new", "DATA", refusedLink},
		"dangling":    {"req-logger = file:app/link", "DATA/new", refusedLink},
		"log socket":  {"req-logger = socket:app/link", "root.sock", refusedLink},
		"pidfile":     {"pidfile = app/link/new", "DATA", refusedLink},
		"FIFO":        {"master-fifo = app/link/new", "DATA", refusedLink},
		"listener":    {"socket = app/link/new", "DATA", refusedLink},
		"app socket":  {"app-socket = app/link/new", "DATA", refusedLink},
		"write":       {"hook-asap = write:app/link x", "secret", refusedLink},
		"chmod":       {"hook-asap = chmod:app/link 644", "secret", refusedLink},
		"unlink":      {"hook-asap = unlink:app/link/secret", ".", refusedLink},
		"mkdir":       {"hook-asap = mkdir:app/link/new", "DATA", refusedLink},
		"wait":        {"hook-asap = wait_for_socket:app/link", "root.sock", refusedLink},
		"cached file": {cache + "load-file-in-cache = app/link/secret", ".", "must not reach a client"},
		"unlisted":    {cache + "load-file-in-cache = app/link", "/etc/passwd", refusedLink},
		"cached FIFO": {cache + "load-file-in-cache = app/link/fifo", ".", "not a regular file"},
		"types":       {"mimefile = app/link", "node.ini", refusedLink},
	} {
		t.Run(name, func(t *testing.T) {
			s := newLinkSite(t, tt.ini+"\n")
			s.node.HTTP = "" // it would replace the listeners of the file
			s.serve("root.sock", 0)
			s.must(syscall.Mkfifo(s.path("fifo"), 0o644), os.Chmod(s.path("fifo"), 0o644))
			s.link("app/link", tt.target)
			secret := s.FileText("secret")

			s.StartAll()
			refused := func() bool { return strings.Contains(s.node.Log.String(), tt.want) }
			harness.WaitUntil(t, "the start ends", func() bool {
				return refused() || !s.node.Running() || strings.Contains(s.node.Log.String(), "node ready")
			})
			if !refused() {
				t.Errorf("the log lacks %q", tt.want)
			}
			if s.FileText("secret") != secret || harness.Exists(s.path("DATA/new")) {
				t.Error("the node's files were changed")
			}
		})
	}
}

func TestStartSurvivesReplacedLog(t *testing.T) {
	for _, option := range []string{"logto = ", "logger = file:", "req-logger = file:"} {
		for _, target := range []string{"secret", "app/log", "missing/log", "FIFO"} {
			t.Run(strings.Fields(option)[0]+" "+target, func(t *testing.T) {
				s := newLinkSite(t, option+"app/log\nlog-format = %(uri)\n")
				if log := s.path("app/log"); target == "FIFO" {
					s.must(syscall.Mkfifo(log, 0o666), os.Chmod(log, 0o666), os.Chown(log, harness.DaemonUID, -1))
				} else {
					s.link("app/log", target)
				}

				s.start()
				s.waitLog("failed to open log")
				s.get("/logged")
				s.waitLog("/logged")
			})
		}
	}
}

func TestCheckReportsRefusedUpstream(t *testing.T) {
	const remedy = "chown -h root"
	s := newLinkSite(t, "http-to = current/web.sock\n")
	s.serve("app/web.sock", harness.NodeUID)
	s.link("current", "app")
	s.start()
	s.wantStatus("/", http.StatusBadGateway)

	for owner, want := range map[int]bool{harness.DaemonUID: true, harness.NodeUID: false, 0: false} {
		s.must(os.Lchown(s.path("current"), owner, -1))
		check := exec.Command(harness.Binary, "check", "node.ini", "--data", s.node.Data, "--http-socket", s.node.HTTP)
		check.Dir = s.Dir
		out, err := check.CombinedOutput()
		if err != nil || strings.Contains(string(out), remedy) != want {
			t.Fatalf("link of uid %d: want a notice: %v; got %v\n%s", owner, want, err, out)
		}
	}
	s.waitLog(remedy)
}
