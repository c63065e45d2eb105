//go:build integration

package uwsgi

import (
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/internal/gateway/uwsgi"
	"github.com/cohortd/cohort/internal/testenv"
)

// rawStatus sends request to a socket and returns the status code of the response.
func rawStatus(t *testing.T, network, addr string, request []byte) string {
	t.Helper()
	conn, err := net.Dial(network, addr)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	conn.Write(request)
	status := make([]byte, len("HTTP/1.1 200"))
	if _, err := io.ReadFull(conn, status); err != nil {
		t.Fatal(err)
	}
	return string(status[len("HTTP/1.1 "):])
}

// statusOverUWSGI sends a request with X-Forwarded-Proto to the socket app.sock, as a web server would.
func (n *wsgiNode) statusOverUWSGI(proto string) string {
	packet, _ := uwsgi.AppendPacket(nil, 0, 0, func(yield func(string, string) bool) {
		for _, v := range [][2]string{
			{"REQUEST_METHOD", "GET"},
			{"REQUEST_URI", "/"},
			{"PATH_INFO", "/"},
			{"SERVER_PROTOCOL", "HTTP/1.1"},
			{"REMOTE_ADDR", "192.0.2.1"},
			{"HTTP_HOST", "127.0.0.1"},
			{"HTTP_X_FORWARDED_PROTO", proto},
		} {
			yield(v[0], v[1])
		}
	})
	return rawStatus(n.T, "unix", filepath.Join(n.Dir, "app.sock"), packet)
}

// command runs cohort in the node's directory and returns its output.
func (n *wsgiNode) command(args ...string) (string, error) {
	cmd := exec.Command(harness.Binary, args...)
	cmd.Dir, cmd.Env = n.Dir, append(os.Environ(), "COHORT_DATA=")
	out, err := cmd.CombinedOutput()
	return string(out), err
}

const redirectingSite = `from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.http import HttpResponse
from django.urls import path

settings.configure(SECRET_KEY="test", ALLOWED_HOSTS=["*"], ROOT_URLCONF=__name__, SECURE_SSL_REDIRECT=True,
    MIDDLEWARE=["django.middleware.security.SecurityMiddleware"])
urlpatterns = [path("", lambda request: HttpResponse())]
application = get_wsgi_application()
`

func TestDjangoSSLRedirectMatchesUWSGI(t *testing.T) {
	t.Parallel()
	newWSGINode(t).requirePython("-c", "import django")
	files := map[string]string{"app.ini": "[uwsgi]\nmodule = shop\nsocket = app.sock\n", "shop.py": redirectingSite}
	compareWithUWSGI(t, allSetups, files, "200 301 301 200 301", func(n *wsgiNode) string {
		get := func(header string) string {
			return rawStatus(n.T, "tcp", n.addr, []byte("GET / HTTP/1.1\r\nHost: shop\r\n"+header+"\r\n"))
		}
		return strings.Join([]string{
			get("X-Forwarded-Proto: https\r\n"), get("X-Forwarded-Proto: http\r\n"), get(""), n.statusOverUWSGI("https"), n.statusOverUWSGI("http"),
		}, " ")
	})
}

func TestForwardedProtoSetsOnlyTheWSGIScheme(t *testing.T) {
	t.Parallel()
	testenv.RequireProgram(t, "uwsgi")
	for name, tt := range map[string]struct{ ini, proto, want string }{
		"uwsgi section":        {"[uwsgi]\nroute-if = equal:${HTTPS};on return:403", "https", "https None"},
		"cohort section":       {"[cohort]", "https", "http None"},
		"no trusted proxy":     {"[uwsgi]\ntrusted-proxies = none", "https", "http None"},
		"client selects http":  {"[uwsgi]\nroute-run = addvar:HTTPS=on", "http", "https on"},
		"trusted proxy, http":  {"[uwsgi]\nroute-run = addvar:HTTPS=on\ntrusted-proxies = 127.0.0.1", "http", "http on"},
		"trusted proxy, https": {"[cohort]\ntrusted-proxies = 127.0.0.1", "https", "https None"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n := newWSGINode(t)
			n.write("m.py", harness.ReportingApp(`"%s %s" % (environ["wsgi.url_scheme"], environ.get("HTTPS"))`))
			n.write("app.ini", tt.ini+"\nmodule = m\n")
			n.runAs(cohortUWSGI, "app.ini")
			n.expect(n.request("/", nil, "X-Forwarded-Proto", tt.proto), "200 "+tt.want)
		})
	}

	for name, tt := range map[string]struct{ ini, want string }{
		"uwsgi section":  {"[uwsgi]", "200 403"},
		"cohort section": {"[cohort]", "403 403"},
		"trusted proxy":  {"[cohort]\ntrusted-proxies = 192.0.2.1", "200 403"},
	} {
		t.Run("uwsgi socket, "+name, func(t *testing.T) {
			t.Parallel()
			n := newWSGINode(t)
			n.write("m.py", "def application(environ, start):\n    start('200 OK' if environ['wsgi.url_scheme'] == 'https' else '403 No', [])\n    return []\n")
			n.write("app.ini", tt.ini+"\nmodule = m\nsocket = app.sock\n")
			n.runAs(cohortUWSGI, "app.ini")
			n.expect(n.statusOverUWSGI("https")+" "+n.statusOverUWSGI("http"), tt.want)
		})
	}
}

func TestLogLinesMatchUWSGI(t *testing.T) {
	t.Parallel()
	const request = `{"uri": "/a", "status": 200}` + "\n"
	event := `{"event": "a \"b\"", "trace": "` + strings.Repeat("x", 6000) + `"}` + "\n"
	app := harness.ReportingApp(fmt.Sprintf("os.write(2, %q.encode())", event))
	const ini = "[uwsgi]\nmaster = true\nmodule = m\nlog-format = {\"uri\": \"%(uri)\", \"status\": %(status)}\n"

	t.Run("default log", func(t *testing.T) {
		t.Parallel()
		compareWithUWSGI(t, allSetups, map[string]string{"app.ini": ini, "m.py": app}, "", func(n *wsgiNode) string {
			n.request("/a", nil)
			harness.WaitFor(n.T, n.log, "both lines are logged as they are", func() bool {
				return strings.Contains(n.log.String(), "\n"+request) && strings.Contains(n.log.String(), "\n"+event)
			})
			return ""
		})
	})

	t.Run("log-route", func(t *testing.T) {
		t.Parallel()
		const routes = "plugins = logfile\nlogger = stdio\nlogger = events file:events.log\nlogger = requests file:requests.log\n" +
			"log-route = events ^{\"event\"\nlog-route = requests ^{\"uri\"\n"

		compareWithUWSGI(t, allSetups, map[string]string{"app.ini": ini + routes, "m.py": app}, event+request, func(n *wsgiNode) (lines string) {
			n.request("/a", nil)
			for _, file := range []string{"events.log", "requests.log"} {
				harness.WaitFor(n.T, n.log, file+" has a line", func() bool {
					text, _ := os.ReadFile(filepath.Join(n.Dir, file))
					lines += string(text)
					return len(text) > 0
				})
			}
			return lines
		})
	})
}

func TestRestartFollowsChdirSymlinkLikeUWSGI(t *testing.T) {
	t.Parallel()
	for _, setup := range allSetups {
		t.Run(setup, func(t *testing.T) {
			t.Parallel()
			n := newWSGINode(t)
			release := func(name string) {
				next := filepath.Join(n.Dir, "next")
				if err := errors.Join(os.Mkdir(filepath.Join(n.Dir, name), 0o755), os.Symlink(name, next), os.Rename(next, filepath.Join(n.Dir, "current"))); err != nil {
					t.Fatal(err)
				}
				n.write(name+"/m.py", harness.ReportingApp("'"+name+"'"))
			}

			release("one")
			n.write("app.ini", "[uwsgi]\nmaster = true\nchdir = %dcurrent\nmodule = m\n")
			n.runAs(setup, "app.ini")
			n.expect(n.request("/", nil), "200 one")

			release("two")
			n.expect(n.request("/", nil), "200 one")
			if setup == realUWSGI {
				n.cmd.Process.Signal(syscall.SIGHUP)
			} else if out, err := n.command("daemons", "restart", "wsgi", "--settle", "1s"); err != nil {
				t.Fatal(err, out)
			}
			harness.WaitFor(t, n.log, "the new release is served", func() bool { return n.request("/", nil) == "200 two" })
		})
	}
}

// uWSGI has no cluster secret, so this test runs cohort alone.
func TestNodeWarnsAboutFilesThatReloadCannotRead(t *testing.T) {
	t.Parallel()
	if os.Getuid() != 0 {
		t.Skip("only root can switch the user")
	}

	n := newWSGINode(t)
	if err := errors.Join(os.Chmod(n.Dir, 0o755), os.Mkdir(filepath.Join(n.Dir, "env"), 0o755)); err != nil {
		t.Fatal(err)
	}

	secret, _ := n.command("secret")
	files := map[string]string{
		"app.ini": "[cohort]\nuid = www-data\nini = more.ini\ncluster = " + testenv.FreeAddr(t) + "\ncluster-expect = 1\ncluster-secret-file = secret\n" +
			"env = A=@(value)\nfor-readline = lines\nenv = B=%(_)\nendfor =\nenvdir = env\ncache2 = name=c,items=10\nload-file-in-cache = page\n",
		"more.ini": "[cohort]\nroute-run = return:200\n", "secret": secret, "value": "a", "lines": "b", "env/C": "c", "page": "d",
	}

	for name, text := range files {
		n.write(name, text)
		os.Chmod(filepath.Join(n.Dir, name), 0o600)
	}

	report, _ := n.command("check", "app.ini")
	n.run("app.ini")
	for name := range files {
		if want := "a reload needs " + filepath.Join(n.Dir, name) + ","; !strings.Contains(n.log.String(), want) || !strings.Contains(report, want) {
			t.Errorf("the log or the check does not contain %q; check printed:\n%s", want, report)
		}
	}

	if got := strings.Count(n.log.String(), "reloads will fail"); got != len(files) {
		t.Errorf("%d warnings, want %d", got, len(files))
	}
	if _, err := n.command("reload", "--data", "cohort-data/n1"); err == nil {
		t.Error("the reload succeeded despite the warnings")
	}

	for name := range files { // as the migration guide says
		if out, err := exec.Command("chown", "www-data", filepath.Join(n.Dir, name)).CombinedOutput(); err != nil {
			t.Fatal(err, string(out))
		}
	}
	if out, err := n.command("reload", "--data", "cohort-data/n1"); err != nil {
		t.Errorf("reload: %v: %s", err, out)
	}

	// The node opens these files as the user, so it reports them by not starting.
	cert := "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=a -keyout " + n.Dir + "/private -out " + n.Dir + "/cert"
	testenv.RequireProgram(t, "openssl")
	if out, err := exec.Command("openssl", strings.Fields(cert)...).CombinedOutput(); err != nil {
		t.Fatal(err, string(out))
	}

	for _, option := range []string{"https = " + testenv.FreeAddr(t) + ",cert,private", "route-run = basicauth:staff,private"} {
		n.write("other.ini", "[cohort]\nuid = www-data\ndata = other\n"+option+"\n")
		if out, err := n.command("run", "other.ini"); err == nil || !strings.Contains(out, "private: permission denied") {
			t.Errorf("%s: %v: %s", option, err, out)
		}
	}
}

func TestRestartRunsTheServerOfTheNewRelease(t *testing.T) {
	t.Parallel()
	testenv.RequireProgram(t, "gunicorn")
	n := newWSGINode(t)
	current := filepath.Join(n.Dir, "current")

	for _, name := range []string{"one", "two"} {
		n.requirePython("-m", "venv", "--without-pip", filepath.Join(n.Dir, name, "venv"))
		n.write(name+"/m.py", harness.ReportingApp(`os.environ["SERVER"]`))
		if err := os.WriteFile(filepath.Join(n.Dir, name, "venv/bin/gunicorn"), []byte("#!/bin/sh\nSERVER="+name+" exec gunicorn \"$@\"\n"), 0o755); err != nil {
			t.Fatal(err)
		}
	}

	os.Symlink("one", current)
	n.write("app.ini", "[uwsgi]\nchdir = current\nvirtualenv = venv\nmodule = m\n")
	n.runAs(cohortGunicorn, "app.ini")
	n.expect(n.request("/", nil), "200 one")

	os.Remove(current)
	os.Symlink("two", current)
	if out, err := n.command("daemons", "restart", "wsgi", "--settle", "1s"); err != nil {
		t.Fatal(err, out)
	}
	harness.WaitFor(t, n.log, "the new server runs", func() bool { return n.request("/", nil) == "200 two" })
}
