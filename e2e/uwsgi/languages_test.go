//go:build integration

package uwsgi

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/internal/testenv"
)

// Both applications respond with the request's variables and the length of its body. /version is for reloads, /hang never
// responds, and /meet responds once four requests are in progress.
const (
	plackApp = `use Plack::Request;
sub {
    my $r = Plack::Request->new(shift);
    return [200, [], ['one']] if $r->path eq '/version';
    sleep 100 if $r->path eq '/hang';
    if ($r->path eq '/meet') {
        mkdir 'arrived-' . $r->query_string;
        for (1 .. 400) {
            return [200, [], ['met']] if grep({ -d "arrived-$_" } 0 .. 3) == 4;
            select undef, undef, undef, 0.05;
        }
    }
    [200, [], [join '|', $r->address, $r->user // '', $r->scheme, $r->script_name, $r->path_info, length $r->content]];
}
`
	rackApp = `run(lambda do |env|
  path = env['PATH_INFO']
  next [200, {}, ['one']] if path == '/version'
  sleep 100 if path == '/hang'
  if path == '/meet'
    Dir.mkdir("arrived-#{env['QUERY_STRING']}")
    next [200, {}, ['met']] if 400.times.any? { sleep 0.05; Dir['arrived-*'].size == 4 }
  end
  [200, {}, [[*env.values_at('REMOTE_ADDR', 'REMOTE_USER', 'rack.url_scheme', 'SCRIPT_NAME'), path, env['rack.input'].read.size].join('|')]]
end)
`
)

// testLanguage is an application in Perl or Ruby, and the start of a file that runs it under uWSGI.
type testLanguage struct{ option, plugins, modifier1, app string }

func forPerlAndRuby(t *testing.T, test func(t *testing.T, l testLanguage)) {
	t.Parallel()
	testenv.RequireProgram(t, "plackup")
	testenv.RequireProgram(t, "rackup")
	for _, l := range []testLanguage{{"psgi", "psgi", "5", plackApp}, {"rack", "rack_ruby31,rbthreads", "7", rackApp}} {
		t.Run(l.option, func(t *testing.T) {
			t.Parallel()
			test(t, l)
		})
	}
}

func (l testLanguage) files(options string) map[string]string {
	file := l.file()
	return map[string]string{
		file: l.app,
		"app.ini": fmt.Sprintf("[uwsgi]\nmaster = true\nplugins = %s,router_basicauth\nhttp-socket-modifier1 = %s\n%s = %s\n%s",
			l.plugins, l.modifier1, l.option, file, options),
	}
}

func (l testLanguage) file() string {
	return map[string]string{"psgi": "app.psgi", "rack": "config.ru"}[l.option]
}

// requestConcurrently sends count requests at once, each with its index as the query, and joins the responses.
func (n *wsgiNode) requestConcurrently(path string, count int) string {
	responses := make([]string, count)
	var wg sync.WaitGroup
	for i := range responses {
		wg.Go(func() { responses[i] = n.request(fmt.Sprint(path, "?", i), nil) + ";" })
	}
	wg.Wait()
	return strings.Join(responses, "")
}

func TestPerlAndRubyRequestsMatchUWSGI(t *testing.T) {
	forPerlAndRuby(t, func(t *testing.T, l testLanguage) {
		want := "200 127.0.0.1||http||/|0\n200 127.0.0.1||https||/a/b c|200000\n200 127.0.0.1|ann|http||/staff|0"
		compareWithUWSGI(t, uwsgiSetups, l.files("route = ^/staff basicauth:staff,ann:word\n"), want, func(n *wsgiNode) string {
			defer n.expectCleanStop()
			return strings.Join([]string{
				n.request("/", nil, "Remote-User", "eve", "X-Forwarded-For", "192.0.2.1"),
				n.request("/a/b%20c", strings.NewReader(strings.Repeat("x", 200000)), "X-Forwarded-Proto", "https"),
				n.request("/staff", nil, "Authorization", "Basic YW5uOndvcmQ="),
			}, "\n")
		})
	})
}

func TestPerlAndRubyIgnoreSchemeOfUntrustedClient(t *testing.T) {
	forPerlAndRuby(t, func(t *testing.T, l testLanguage) {
		files := l.files("trusted-proxies = none\nhttp-socket-modifier1 = 0\n")
		compareWithUWSGI(t, []string{cohortUWSGI}, files, "200 127.0.0.1||http||/|0", func(n *wsgiNode) string {
			return n.request("/", nil, "X-Forwarded-Proto", "https", "X-Forwarded-Ssl", "on")
		})
	})
}

func TestPerlAndRubyProcessesAndThreadsMatchUWSGI(t *testing.T) {
	forPerlAndRuby(t, func(t *testing.T, l testLanguage) {
		options := "processes = 2\nthreads = 2\n"
		if l.option == "rack" {
			options += "rbthreads = true\n" // real uWSGI crashes without it
		}
		compareWithUWSGI(t, uwsgiSetups, l.files(options), strings.Repeat("200 met;", 4), func(n *wsgiNode) string {
			defer n.expectCleanStop()
			return n.requestConcurrently("/meet", 4)
		})
	})
}

// The only worker hangs twice, so one request waits in the queue for longer than harakiri. It must still reach a worker.
func TestPerlAndRubyHarakiriMatchesUWSGI(t *testing.T) {
	forPerlAndRuby(t, func(t *testing.T, l testLanguage) {
		compareWithUWSGI(t, uwsgiSetups, l.files("harakiri = 2\n"), "200 one", func(n *wsgiNode) string {
			hung := n.requestConcurrently("/hang", 2)
			if strings.Contains(hung, "200 ") || strings.Contains(hung, "504 ") {
				return hung
			}
			return n.request("/version", nil)
		})
	})
}

func TestPerlAndRubyReloadUnderLoadMatchesUWSGI(t *testing.T) {
	forPerlAndRuby(t, func(t *testing.T, l testLanguage) {
		compareWithUWSGI(t, uwsgiSetups, l.files("processes = 2\n"), "0 failed", func(n *wsgiNode) string {
			n.expect(n.request("/version", nil), "200 one")
			var failed, old, updated atomic.Int64
			var wg sync.WaitGroup
			deadline := time.Now().Add(40 * time.Second)
			for range 4 {
				wg.Go(func() {
					for updated.Load() < 50 && time.Now().Before(deadline) {
						switch got := n.request("/version", nil); got {
						case "200 one":
							old.Add(1)
						case "200 two":
							updated.Add(1)
						default:
							n.T.Log(got)
							failed.Add(1)
						}
						time.Sleep(5 * time.Millisecond)
					}
				})
			}

			// A worker of uWSGI can respond before its master handles SIGHUP.
			harness.WaitFor(n.T, n.log, "the load has started", func() bool { return old.Load() >= 300 })
			n.write(l.file(), strings.Replace(l.app, "'one'", "'two'", 1))
			n.cmd.Process.Signal(syscall.SIGHUP)
			wg.Wait()
			n.expect(n.request("/version", nil), "200 two")
			return fmt.Sprint(failed.Load(), " failed")
		})
	})
}

func TestVersionedRackPluginIsUsedOrReportedAsMissing(t *testing.T) {
	t.Parallel()
	testenv.RequireProgram(t, "rackup")
	n := newWSGINode(t)
	n.write("app.ini", "[uwsgi]\nplugin = rack_215\nrack = config.ru\nenv = PATH=%d:$(PATH)\n")
	n.write("config.ru", "run ->(env) { [200, {}, [File.read('/proc/self/maps')[/rack\\w*_plugin/]]] }")

	// This script stands for a uwsgi whose own directory of plugins is that of the test.
	script := fmt.Sprintf("#!/bin/sh\nexec %s --plugins-dir %s \"$@\"\n", testenv.RequireProgram(t, "uwsgi"), n.Dir)
	if err := os.WriteFile(filepath.Join(n.Dir, "uwsgi"), []byte(script), 0o700); err != nil {
		t.Fatal(err)
	}
	if out, _ := n.command("check", "app.ini"); !strings.Contains(out, "cannot load the plugin rack_215") {
		t.Errorf("without the plugin, cohort check printed:\n%s", out)
	}

	// uwsgi derives the name of the plugin's symbol from the name of the file, or from the target of a link.
	if err := os.Symlink("/usr/lib/uwsgi/plugins/rack_ruby31_plugin.so", filepath.Join(n.Dir, "rack_215_plugin.so")); err != nil {
		t.Fatal(err)
	}
	n.run("app.ini")
	harness.WaitFor(t, n.log, "the application responds", func() bool { return n.request("/", nil) == "200 rack_ruby31_plugin" })
}

func TestRackApplicationReceivesLordVariableThatCheckSuggests(t *testing.T) {
	t.Parallel()
	testenv.RequireProgram(t, "rackup")
	const ini = "[uwsgi]\nlegion = jobs 100\nrack = config.ru\n"
	n := newWSGINode(t)
	n.write("app.ini", ini)
	n.write("config.ru", "run ->(env) { [200, {}, [env['IS_LORD'].to_s]] }")
	out, _ := n.command("check", "app.ini")
	rule := regexp.MustCompile(`route-if = .*`).FindString(out)
	if rule == "" {
		t.Fatalf("cohort check suggests no rule:\n%s", out)
	}

	n.write("app.ini", ini+rule+"\n")
	n.run("app.ini")
	harness.WaitFor(t, n.log, "the application receives the variable", func() bool { return n.request("/", nil) == "200 1" })
}

func TestRackFibersMatchUWSGI(t *testing.T) {
	t.Parallel()
	testenv.RequireProgram(t, "rackup")
	files := map[string]string{
		"app.ini": "[uwsgi]\nmaster = true\nplugins = 0:rack_ruby31,fiber\nrack = config.ru\nasync = 20\nfiber = true\n",
		"config.ru": `run(lambda do |env|
  if env['PATH_INFO'] == '/suspend'
    UWSGI.async_sleep(1)
    Fiber.yield
  end
  [200, {}, [Process.pid.to_s]]
end)
`,
	}

	compareWithUWSGI(t, uwsgiSetups, files, "200 ", func(n *wsgiNode) string {
		defer n.expectCleanStop()
		first := n.getRoot()
		start := time.Now()
		n.expect(n.requestConcurrently("/suspend", 12), strings.Repeat(first+";", 12))
		if took := time.Since(start); took > 3*time.Second {
			n.T.Errorf("twelve requests took %v, want at most 3 s", took)
		}
		return first[:4]
	})
}

func TestPerlAndRubyLoadFailureEndsReadiness(t *testing.T) {
	forPerlAndRuby(t, func(t *testing.T, l testLanguage) {
		for _, lazy := range []bool{false, true} {
			n := newWSGINode(t)
			metrics := &wsgiNode{addr: testenv.FreeAddr(t)}
			n.write("app.ini", l.files(fmt.Sprintf("lazy-apps = %t\nprocesses = 2\nhttp-metrics = %s\n", lazy, metrics.addr))["app.ini"])
			n.write(l.file(), ")(")
			n.run("app.ini")

			harness.WaitFor(t, n.log, "readiness ends", func() bool { return strings.HasPrefix(metrics.request("/readyz", nil), "503 ") })
			harness.WaitFor(t, n.log, "the status names the application", func() bool {
				out, _ := n.command("status")
				return strings.Contains(out, "application "+l.file()+" failed to load")
			})

			n.write(l.file(), l.app)
			harness.WaitFor(t, n.log, "readiness returns", func() bool { return strings.HasPrefix(metrics.request("/readyz", nil), "200 ") })
			n.expect(n.request("/version", nil), "200 one")
		}
	})
}

func TestNeedAppShutsDownNodeWhenPerlOrRubyFailsToLoad(t *testing.T) {
	forPerlAndRuby(t, func(t *testing.T, l testLanguage) {
		n := newWSGINode(t)
		n.write("app.ini", l.files("need-app = true\n")["app.ini"])
		n.write(l.file(), map[string]string{"psgi": "sleep 1; die", "rack": "sleep 1; raise"}[l.option])
		n.run("app.ini")
		if code := n.exitCode(); code == 0 || !strings.Contains(n.log.String(), "need-app is set") {
			t.Errorf("exit code = %d, want a failure that names need-app", code)
		}
	})
}
