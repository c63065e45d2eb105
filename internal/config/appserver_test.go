package config

import (
	"cmp"
	"os"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cohortd/cohort/daemons"
	"github.com/cohortd/cohort/internal/gateway/wsgi"
)

func noEnvironment(string) (string, bool) { return "", false }

// loadAppServer loads the lines of a [uwsgi] section in a new working directory.
func loadAppServer(t *testing.T, lines string) (*Config, error) {
	t.Helper()
	t.Chdir(t.TempDir())
	if err := os.WriteFile("a.ini", []byte("[uwsgi]\n"+lines+"\ndata = /d\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	return Load("a.ini", nil, noEnvironment)
}

func TestHandoffGraceOfApplicationIsShortUnlessMercyIsSet(t *testing.T) {
	for option, want := range map[string]struct{ stop, handoff time.Duration }{
		"":                         {time.Minute, 10 * time.Second},
		"reload-mercy = 60":        {time.Minute, time.Minute},
		"worker-reload-mercy = 60": {time.Minute, time.Minute},
		"worker-reload-mercy = 3":  {3 * time.Second, 3 * time.Second},
	} {
		c, err := loadAppServer(t, "wsgi-file = a.py\n"+option)
		if err != nil {
			t.Fatal(err)
		}

		stop := c.Gateway.StopGrace
		handoff := cmp.Or(c.Gateway.HandoffGrace, stop)
		if stop != want.stop || handoff != want.handoff {
			t.Errorf("%q: the stop grace is %v and the handoff grace is %v, want %v and %v", option, stop, handoff, want.stop, want.handoff)
		}
	}
}

func TestPythonOptionsDefineOneApp(t *testing.T) {
	c, err := loadAppServer(t, `plugins = python3
wsgi = shop.wsgi
mount = /a/=a.py
mount = /b=pkg.wsgi:create()
mount = /c=cgi:c.py
callable = app
home = venv
pp = lib
workers = 4
threads = 2
lazy-apps = true
enable-threads = true
need-app = true
max-requests = 50
max-requests-delta = 5
locale = C.UTF-8
harakiri = 120
manage-script-name = true
attach-daemon = sleep 1`)
	if err != nil || len(c.Notices) > 0 || len(c.Apps) != 1 {
		t.Fatalf("Load = %v, notices %q, apps %v", err, c.Notices, c.Apps)
	}

	want := &wsgi.App{
		Mounts:   []wsgi.Mount{{Module: "shop.wsgi"}, {Prefix: "/a", File: "a.py"}, {Prefix: "/b", Module: "pkg.wsgi", Callable: "create()"}},
		Callable: "app", Virtualenv: "venv", PythonPath: []string{"lib"}, Locale: "C.UTF-8", Required: true, Processes: 4, Threads: 2, Lazy: true,
		MaxRequests: 50, MaxRequestsDelta: 5, SocketTimeout: time.Minute, Mercy: time.Minute, Socket: "/d/app-wsgi", Dir: "/d/python",
	}

	got, server := c.appServer()
	if !reflect.DeepEqual(got, want) {
		t.Errorf("app = %+v, want %+v", got, want)
	}
	if !server.Required {
		t.Error("need-app did not make the server a required daemon")
	}
	if server.StopGrace <= time.Minute || c.Gateway.StopGrace != time.Minute || c.Gateway.UpstreamTimeout != 2*time.Minute || c.Daemons[0].StopGrace != daemons.AutoStopGrace {
		t.Errorf("stop grace: server %v, gateway %v, other daemon %v; http-timeout %v", server.StopGrace, c.Gateway.StopGrace, c.Daemons[0].StopGrace, c.Gateway.UpstreamTimeout)
	}

	if err := os.MkdirAll("venv/bin", 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile("venv/bin/uwsgi", nil, 0o700); err != nil {
		t.Fatal(err)
	}

	notices, err := c.ResolveAppServer([]string{"UWSGI_PROCESSES=9"})
	if text := strings.Join(notices, "\n"); err != nil || !strings.Contains(text, "max-requests-delta has no effect") || !strings.Contains(text, "a.py cannot be read") {
		t.Errorf("ResolveAppServer = %q, %v", notices, err)
	}
	if !strings.Contains(server.Command, "exec /usr/bin/env -u UWSGI_PROCESSES ") || server.StopSignal != syscall.SIGPWR || !slices.Contains(server.ProcAttr.Env, "LC_ALL=C.UTF-8") {
		t.Errorf("daemon = %+v", server)
	}
}

func TestPythonOptionsReportProblems(t *testing.T) {
	for lines, want := range map[string]string{
		"processes = 4":                                `a.ini:2: option "processes" has no effect: it configures an application`,
		"module = a\nroute = ^/x setapp:b":             "a.ini:3: setapp: does not select or load",
		"module = a\nroute-run = setfile:b.py":         "a.ini:3: setfile: does not select or load",
		"module = a\nignore-script-name = true":        "a.ini:3: ignore-script-name only affects",
		"module = a\nworker-exec = x":                  `a.ini:3: option "worker-exec" has no effect: a node has no uWSGI workers to tune, and does not pass`,
		"module = a\nmount = /=b.py":                   "a.ini:3: mount has no effect: a.ini:2 already defines",
		"module = a b":                                 "a.ini:2: module: expected MODULE[:CALLABLE]",
		"module = a\ncallable = 1":                     `a.ini:3: callable: "1" is not a Python name`,
		"module = a\nwsgi-server = x":                  `a.ini:3: wsgi-server: "x" must be one of`,
		"mount = a=a.py":                               "a.ini:2: mount: prefix \"a\" must start with a slash",
		"app = name=a,module=a,cmd=b":                  "use only one of cmd, module and wsgi-file",
		"app = name=a,module=a,instances=2":            "use the processes option",
		"app = name=a,module=a\napp = name=b,module=b": "all Python applications run in one server",
	} {
		c, err := loadAppServer(t, lines)
		got := strings.Join(c.Notices, "\n")
		if err != nil {
			got = err.Error()
		}
		if !strings.Contains(got, want) {
			t.Errorf("%q reports %q, want %q", lines, got, want)
		}
	}
}

func TestConvertWritesAppLineOnlyIfEquivalent(t *testing.T) {
	for lines, want := range map[string]string{
		"module = a\nneed-app = true":                      "need-app = true",
		"wsgi = a:app":                                     "app = name=wsgi,module=a:app",
		"p = shop\nwsgi-file = %(p)/wsgi.py":               "app = name=wsgi,wsgi-file=%(p)/wsgi.py",
		"module = a:create(1, 2)":                          "module = a:create(1, 2)",
		"module = a\nlogto = %(module).log":                "module = a",
		"module = a\nif-env = DEBUG\nmodule = b\nendif =":  "module = a",
		"module = a\napp = name=wsgi,cmd=true,mount=/true": "module = a",
	} {
		if _, err := loadAppServer(t, lines); err != nil {
			t.Fatal(err)
		}
		c, err := Convert("a.ini", noEnvironment)
		if err != nil || !c.Equivalent || len(c.Errors) > 0 || !strings.Contains(c.Text, "\n"+want+"\n") {
			t.Errorf("%q converts to %q (equivalent: %v, errors: %q), want the line %q", lines, c.Text, c.Equivalent, c.Errors, want)
		}
	}
}

func TestWorkerOptionsArePassedOrExplained(t *testing.T) {
	const lines = `module = a
gevent = 100
reload-on-rss = 200
thunder-lock = true
hook-post-fork = exec:true
py-tracebacker = /tmp/socket
daemonize = log
uid = 1`

	for server, want := range map[string]struct{ command, notices string }{
		"uwsgi":    {"--set gevent=100 --set reload-on-rss=200 --set thunder-lock=true --set hook-post-fork=exec:true", `^$`},
		"gunicorn": {"--worker-class gevent --worker-connections 100", `^a.ini:4: reload-on-rss has no effect under \S+gunicorn: the memory .*\na.ini:6: hook-post-fork runs once.*$`},
	} {
		c, err := loadAppServer(t, lines)
		if err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(server, []byte("#!/bin/sh\necho 3.11.2 --gevent --reload-on-rss x\n"), 0o700); err != nil {
			t.Fatal(err)
		}

		notices, err := c.ResolveAppServer([]string{"PATH=."})
		if text := strings.Join(notices, "\n"); err != nil || !regexp.MustCompile(want.notices).MatchString(text) {
			t.Errorf("%s: ResolveAppServer = %q, %v, want %s", server, text, err, want.notices)
		}

		_, d := c.appServer()
		if command := strings.ReplaceAll(d.Command, "'", ""); !strings.Contains(command, want.command) || regexp.MustCompile(`tracebacker|daemonize|uid`).MatchString(command) {
			t.Errorf("command = %s, want only %s", command, want.command)
		}
		if inNode := len(c.Hooks.Serving) > 0; inNode != (server == "gunicorn") {
			t.Errorf("%s: the node runs the hooks %v", server, c.Hooks.Serving)
		}
	}
}

func TestAsyncModeOfZeroIsOff(t *testing.T) {
	for _, server := range []string{"uwsgi", "gunicorn"} {
		for mode := range strings.FieldsSeq("async asyncio gevent greenlet stackless tornado ugreen") {
			c, err := loadAppServer(t, "module = a\nwsgi-server = "+server+"\n"+mode+" = 10\n"+mode+" = 0\nmin-worker-lifetime = 0")
			if err != nil {
				t.Fatal(err)
			}
			if err := os.WriteFile(server, nil, 0o700); err != nil {
				t.Fatal(err)
			}

			notices, err := c.ResolveAppServer([]string{"PATH=."})
			_, d := c.appServer()
			if text := d.Command + strings.Join(notices, "\n"); err != nil || strings.Contains(text, mode) || !strings.Contains(text, "min-worker-lifetime") {
				t.Errorf("%s = 0 under %s: %v, %s; want only the other options", mode, server, err, text)
			}
		}
	}
}

func TestMisspellingIsNoticeOnlyIfHarmless(t *testing.T) {
	for lines, starts := range map[string]bool{
		"vaccum = true": true, "procesess = 2": true, "enable-thread = true": true,
		"vaccum = true\nstrict = true": false, "chmod-sockt = 600": false, "route-urii = ^/ break:403": false, "pivot-rot = /x": false,
	} {
		if c, err := loadAppServer(t, lines); (err == nil) != starts || starts && !strings.Contains(strings.Join(c.Notices, ""), "did you mean") {
			t.Errorf("%q: error %v, notices %q", lines, err, c.Notices)
		}
	}
}

func TestUWSGISectionDecidesSchemeWhereverModuleIsNamed(t *testing.T) {
	t.Chdir(t.TempDir())
	for section, want := range map[string]bool{"uwsgi": true, "cohort": false} {
		if err := os.WriteFile("a.ini", []byte("["+section+"]\ndata = /d\n"), 0o600); err != nil {
			t.Fatal(err)
		}

		c, err := Load("a.ini", []string{"--module", "m"}, noEnvironment)
		if err != nil {
			t.Fatal(err)
		}
		if got := c.Gateway.WSGIForwardedHTTPS; got != want {
			t.Errorf("[%s]: WSGIForwardedHTTPS = %t, want %t", section, got, want)
		}
	}
}

func TestUWSGISectionDecidesSchemeForModuleFromEnvironment(t *testing.T) {
	c, err := loadWithVariables(t, "data = /d\n", "UWSGI_MODULE=m")
	if err != nil {
		t.Fatal(err)
	}
	if !c.Gateway.WSGIForwardedHTTPS {
		t.Error("WSGIForwardedHTTPS = false, want true")
	}
}

func TestNoticesDescribeEffectOnPythonApplication(t *testing.T) {
	const cache = "cache2 = name=c,items=9"
	for _, tt := range []struct {
		lines, notice string
		want          bool
	}{
		{lines: "module = m\n" + cache, notice: "old values", want: true},
		{lines: "module = m\n" + cache + ",store=f", notice: "old values"},
		{lines: "module = m\n" + cache + ",scope=node", notice: "old values"},
		{lines: "module = m\n[cohort]\n" + cache, notice: "old values"},
		{lines: cache, notice: "old values"},
		{lines: "module = m\nharakiri-graceful-timeout = 5", notice: "its Python worker exits by itself", want: true},
	} {
		c, err := loadAppServer(t, tt.lines)
		if err != nil {
			t.Fatal(err)
		}
		if strings.Contains(strings.Join(c.Notices, "\n"), tt.notice) != tt.want {
			t.Errorf("%q: notices = %q, want one with %q: %t", tt.lines, c.Notices, tt.notice, tt.want)
		}
	}
}
