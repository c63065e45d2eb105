//go:build integration

package e2e

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/testenv"
)

// startRolloutCluster starts three nodes that each have their own copy of ini. $(VALOR) is highest on n3.
func startRolloutCluster(t *testing.T, ini string, files map[string]string) *testCluster {
	c := newTestCluster(t, 3, "", nil)
	for name, text := range files {
		writeFile(t, filepath.Join(c.dir, name), text)
	}

	for i, p := range c.nodes {
		p.config, p.wrapper = filepath.Join(c.dir, p.name, "cohort.ini"), []string{"env", fmt.Sprint("VALOR=", i+1)}
		if err := os.Mkdir(filepath.Dir(p.config), 0o700); err != nil {
			t.Fatal(err)
		}
		writeFile(t, p.config, ini)
	}

	c.startAll()
	c.awaitReady()
	c.waitUntilHealthy()
	return c
}

func (c *testCluster) waitUntilHealthy() {
	c.t.Helper()
	waitUntil(c.t, "the cluster is healthy", func() bool {
		s, err := c.nodes[0].status()
		return err == nil && s.Health.State == api.Healthy
	})
}

// deploy runs the recipe of docs/guides/changing-configuration.md with ini, and checks its exit code and output. Its ssh
// runs the command locally, with the directories of that node.
func (c *testCluster) deploy(ini string, code int, patterns ...string) {
	c.t.Helper()
	recipe := regexp.MustCompile(`(?ms)^deploy\(\) \{.*?^\}$`).FindString(readPage(c.t, "docs/guides/changing-configuration.md"))
	const ssh = `ssh() (
		host=$1; shift
		export VALOR=1 COHORT_DATA=$DATA/$host
		eval "$(echo "$*" | sed "s,/etc/cohort,$host,g")"
	)
	sudo() { "$@"; }
	cohort() { "$BINARY" "$@"; }
	`

	writeFile(c.t, filepath.Join(c.dir, "new.ini"), ini)
	cmd := exec.Command("sh", "-c", ssh+recipe+"\ndeploy new.ini")
	cmd.Dir, cmd.Env = c.dir, append(os.Environ(), "BINARY="+binary, "DATA="+filepath.Dir(c.nodes[0].data))
	out, _ := cmd.CombinedOutput()
	c.t.Logf("deploy:\n%s", out)

	if got := cmd.ProcessState.ExitCode(); got != code {
		c.t.Fatalf("exit code = %d, want %d", got, code)
	}
	for _, p := range patterns {
		if !regexp.MustCompile("(?ms)" + p).Match(out) {
			c.t.Fatalf("the output does not match %q", p)
		}
	}
}

func TestRolloutOfMisspelledDaemonStopsAtLord(t *testing.T) {
	t.Parallel()
	// The long lease outlasts a reload on a busy machine. Every handover here is planned, so none waits for it.
	const good = "[cohort]\nlegion = web $(VALOR)\nlegion-timing = web lease=30s\nlegion-attach-daemon = web /bin/sleep 1000\n"
	bad := strings.Replace(good, "sleep", "slep", 1)
	c := startRolloutCluster(t, good, nil)
	n2, n3 := c.nodes[1], c.nodes[2]
	waitUntil(t, "n3 is lord", func() bool { return c.lord() == n3 })

	c.deploy(good+"no-such-option = 1\n", 2, "next.ini:5")
	c.deploy(bad, 1, "notice: .*/bin/slep does not exist", "^n3  failed: .*slep.*^n1  skipped\nn2  skipped",
		"legion web runs on n2, which has the old configuration", "to go back")
	c.deploy(bad, 1, "no node was reloaded, because n3 has failed as lord")
	s, err := n2.status()
	if err != nil || s.Upgrade != nil || len(s.Daemons) != 1 || s.Daemons[0].Name != "sleep" || s.Daemons[0].PID == 0 {
		t.Fatalf("n2 has the reload %+v and the daemons %+v (%v), want none and a running sleep", s.Upgrade, s.Daemons, err)
	}

	c.deploy(good, 0, "^n2  reloaded .*still lord of web")
	if out, code := c.cohort("legion", "clear", "web", "--data", n2.data); code != 0 {
		t.Fatal(out)
	}
	waitUntil(t, "n3 is lord again", func() bool { return c.lord() == n3 })
	c.waitUntilHealthy()
	c.deploy(strings.Replace(good, "1000", "2000", 1), 0, "^n3  reloaded .*^n1  reloaded .*^n2  reloaded ")
}

func TestRolloutOfDeadUpstreamStopsAtOneNode(t *testing.T) {
	t.Parallel()
	upstream := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	defer upstream.Close()

	const base = "[cohort]\nhttp-socket = 127.0.0.1:8080\n"
	good := base + "http-to = " + upstream.URL + "\n"
	bad := base + "http-to = http://127.0.0.1:1\n"
	c := startRolloutCluster(t, good, nil)

	reload := func(from int, ini string, code int, pattern string, flags ...string) {
		t.Helper()
		for _, p := range c.nodes {
			writeFile(t, p.config, ini)
		}

		out, got := c.cohort(append([]string{"reload", "--all", "--settle", "2s", "--data", c.nodes[from].data}, flags...)...)
		if got != code || !regexp.MustCompile("(?ms)"+pattern).MatchString(out) {
			t.Fatalf("exit code %d, want %d and output that matches %q:\n%s", got, code, pattern, out)
		}
	}

	for from := range 2 { // the repetition stops at the same node, although it runs on another
		reload(from, bad, 1, "^n1  failed: new upstream 127.0.0.1:1 .*--force or --settle 0.*^n2  skipped\nn3  skipped")
	}
	reload(1, good+"route = ^/port/([0-9]+) http:127.0.0.1:$1\n", 0, "^n3  reloaded")
	reload(0, bad, 0, "^n3  reloaded", "--force")
	reload(0, bad, 0, "^n3  reloaded") // the address is no longer new
}

func TestRolloutOfBrokenPythonApplicationStopsAtOneNode(t *testing.T) {
	t.Parallel()
	for _, server := range []string{"gunicorn", "uwsgi"} {
		t.Run(server, func(t *testing.T) {
			t.Parallel()
			testenv.RequireProgram(t, server)
			good := "[cohort]\nwsgi-server = " + server + "\nhttp-socket = 127.0.0.1:8080\nmodule = shop\n"
			bad := strings.Replace(good, "shop", "broken", 1)
			c := startRolloutCluster(t, good, map[string]string{
				"shop.py":   reportingApp("'shop'"),
				"broken.py": "import time\ntime.sleep(2)\nimport nosuch\n",
			})

			expect := func(p *nodeProcess, page, ready int) {
				t.Helper()
				res, err := http.Get("http://" + p.http)
				if err != nil {
					t.Fatal(err)
				}
				defer res.Body.Close()

				if body, _ := io.ReadAll(res.Body); res.StatusCode != page || p.readyz() != ready {
					t.Errorf("%s responds with %d %q and /readyz with %d, want %d and %d", p.name, res.StatusCode, body, p.readyz(), page, ready)
				}
			}

			const failure = "application broken failed to load: ModuleNotFoundError: No module named 'nosuch'"
			for range 2 {
				c.deploy(bad, 1, "^n1  failed: .*"+failure+".*^n2  skipped\nn3  skipped", "to go back")
				expect(c.nodes[0], 500, 503)
				expect(c.nodes[1], 200, 200)
				expect(c.nodes[2], 200, 200)
			}

			waitUntil(t, "the status of n2 names the error", func() bool {
				out, code := c.cohort("status", "--data", c.nodes[1].data)
				return code == 5 && strings.Contains(strings.Join(strings.Fields(out), " "), "on n1 is failing: "+failure)
			})
			c.deploy(good, 0, "^n1  reloaded .*^n2  reloaded .*^n3  reloaded ")
			expect(c.nodes[0], 200, 200)
			c.waitUntilHealthy()
		})
	}
}

func TestUpgradeAllSwitchesEachNodeToItsInstalledBinary(t *testing.T) {
	t.Parallel()
	next := buildBinary(t, "../cmd/cohort", "main.version=v2.0.0")
	c := newTestCluster(t, 3, "[cohort]\nlegion = web 1\nlegion-timing = web lease=30s\nlegion-attach-daemon = web /bin/sleep 1000\n", nil)
	install := func(file string, p *nodeProcess) {
		t.Helper()
		packagingOutput(t, ".", "ln", "-sfn", file, p.binary) // the package's test replaces the file instead
	}

	for _, p := range c.nodes {
		p.binary = filepath.Join(t.TempDir(), "cohort")
		install(binary, p)
	}

	c.startAll()
	c.awaitReady()
	c.waitUntilHealthy()
	n1, n2, n3 := c.nodes[0], c.nodes[1], c.nodes[2]
	var before api.Status
	waitUntil(t, "the lord runs the daemon", func() bool {
		if lord := c.lord(); lord != nil {
			before, _ = lord.status()
		}
		return len(before.Daemons) == 1 && before.Daemons[0].PID != 0
	})

	run := func(code int, pattern string, args ...string) {
		t.Helper()
		out, got := c.cohort(append(args, "--data", n1.data)...)
		t.Logf("%s:\n%s", args, out)
		if got != code || !regexp.MustCompile("(?ms)"+pattern).MatchString(out) {
			t.Fatalf("exit code %d, want %d and output that matches %q", got, code, pattern)
		}
	}
	run(2, "cannot be used with --all", "upgrade", "--all", "--binary", next)

	install(next, n1)
	install("/bin/false", n3)
	run(1, "^n3  failed.*no node was upgraded", "upgrade", "--all")
	run(0, `^node n1 +reloaded in process`, "reload") // keeps the running binary
	if log := n1.log.String(); !strings.Contains(log, "msg=reloaded") || strings.Contains(log, "msg=upgraded") {
		t.Errorf("the log does not call the reload a reload:\n%s", log)
	}

	// A rollout that another node has announced excludes this one.
	other, announcement := api.NewClient(n2.data), api.RolloutRequest{ID: "other"}
	if r, err := other.AnnounceRollout(t.Context(), announcement); err != nil || r.Busy {
		t.Fatalf("AnnounceRollout = %+v, %v after the last rollout has ended", r, err)
	}

	run(1, "is in progress", "reload", "--all")
	announcement.Done = true
	if _, err := other.AnnounceRollout(t.Context(), announcement); err != nil {
		t.Fatal(err)
	}

	run(0, `-> v2.0.0`, "upgrade", "--binary", next) // does not change the path of later upgrades
	install(buildBinary(t, "../cmd/cohort", "main.version=v1.10.0"), n1)
	run(1, "v1.10.0 is older than the running v2.0.0", "upgrade")
	install(next, n1)

	install(next, n2)
	install(binary, n3)
	run(0, `^n2  upgraded: cohort \S+ -> v2.0.0 .*different versions: .*devel\s+on\s+n3`, "upgrade", "--all", "--settle", "1s")
	install(next, n3)
	run(0, `\A(n\d  upgraded: cohort (v2.0.0 \(same version\)|\S+ -> v2.0.0) [^\n]*\n){3}\z`, "upgrade", "--all", "--settle", "1s")
	after, err := c.lord().status()
	if err != nil || after.Version != "v2.0.0" || after.Legions[0].Epoch != before.Legions[0].Epoch || after.Daemons[0].PID != before.Daemons[0].PID {
		t.Errorf("the lord has the status %+v (%v), want v2.0.0 with the epoch and the daemon of %+v", after, err, before)
	}
}
