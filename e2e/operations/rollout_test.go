//go:build integration

package operations

import (
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/e2e/internal/docpage"
	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/internal/testenv"
)

// deployConfig runs the recipe of docs/reloads.md with ini, and checks its exit code and output. Its ssh
// runs the command locally, with the directories of that node.
func deployConfig(c *harness.Cluster, ini string, code int, patterns ...string) {
	c.T.Helper()
	harness.WriteFile(c.T, filepath.Join(c.Dir, "new.ini"), ini)
	runRecipe(c, "deploy new.ini", code, patterns...)
}

// runRecipe is like deployConfig for any script, which may call deploy.
func runRecipe(c *harness.Cluster, script string, code int, patterns ...string) {
	c.T.Helper()
	recipe := regexp.MustCompile(`(?ms)^deploy\(\) \{.*?^\}$`).FindString(docpage.Read(c.T, "docs/reloads.md"))
	const ssh = `ssh() (
		if [ $1 = -t ]; then shift; fi
		host=$1; shift
		export VALOR=1 COHORT_DATA=$DATA/$host
		eval "$(echo "$*" | sed "s,/etc/cohort,$host,g")"
	)
	sudo() { "$@"; }
	cohort() { "$BINARY" "$@"; }
	`

	cmd := exec.Command("sh", "-c", ssh+recipe+"\n"+script)
	cmd.Dir, cmd.Env = c.Dir, append(os.Environ(), "BINARY="+harness.Binary, "DATA="+filepath.Dir(c.Nodes[0].Data))
	out, _ := cmd.CombinedOutput()
	c.T.Logf("output:\n%s", out)

	if got := cmd.ProcessState.ExitCode(); got != code {
		c.T.Fatalf("exit code = %d, want %d", got, code)
	}
	for _, p := range patterns {
		if !regexp.MustCompile("(?ms)" + p).Match(out) {
			c.T.Fatalf("the output does not match %q", p)
		}
	}
}

func TestRolloutOfMisspelledDaemonStopsAtLord(t *testing.T) {
	t.Parallel()
	// The long lease outlasts a reload on a busy machine. Every handover here is planned, so none waits for it.
	const good = "[cohort]\nlegion = web $(VALOR)\nlegion-timing = web lease=30s\nlegion-attach-daemon = web /bin/sleep 1000\n"
	bad := strings.Replace(good, "sleep", "slep", 1)
	c := harness.StartWithOwnFiles(t, good, nil)
	n2, n3 := c.Nodes[1], c.Nodes[2]
	harness.WaitUntil(t, "n3 is lord", func() bool { return c.Lord() == n3 })

	deployConfig(c, good+"no-such-option = 1\n", 2, "next.ini:5")
	deployConfig(c, bad, 1, "notice: .*/bin/slep does not exist", "^n3  failed: .*slep.*^n1  skipped\nn2  skipped",
		"legion web runs on n2, which has the old configuration", "to go back")
	deployConfig(c, bad, 1, "no node was reloaded, because n3 has failed as lord")
	s, err := n2.Status()
	if err != nil || s.Upgrade != nil || len(s.Daemons) != 1 || s.Daemons[0].Name != "sleep" || s.Daemons[0].PID == 0 {
		t.Fatalf("n2 has the reload %+v and the daemons %+v (%v), want none and a running sleep", s.Upgrade, s.Daemons, err)
	}

	deployConfig(c, good, 0, "^n2  reloaded .*still lord of web")
	if out, code := c.Cohort("legion", "clear", "web", "--data", n2.Data); code != 0 {
		t.Fatal(out)
	}
	harness.WaitUntil(t, "n3 is lord again", func() bool { return c.Lord() == n3 })
	c.WaitHealthy()
	deployConfig(c, strings.Replace(good, "1000", "2000", 1), 0, "^n3  reloaded .*^n1  reloaded .*^n2  reloaded ")
}

func TestRolloutOfDeadUpstreamStopsAtOneNode(t *testing.T) {
	t.Parallel()
	upstream := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	defer upstream.Close()

	const base = "[cohort]\nhttp-socket = 127.0.0.1:8080\n"
	good := base + "http-to = " + upstream.URL + "\n"
	bad := base + "http-to = http://127.0.0.1:1\n"
	c := harness.StartWithOwnFiles(t, good, nil)

	reload := func(from int, ini string, code int, pattern string, flags ...string) {
		t.Helper()
		for _, p := range c.Nodes {
			harness.WriteFile(t, p.Config, ini)
		}

		out, got := c.Cohort(append([]string{"reload", "--all", "--settle", "2s", "--data", c.Nodes[from].Data}, flags...)...)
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

// Only n3 gets the change, so after the first rollout it is new to no node.
func TestRepeatedRolloutChecksAgainWhatFailed(t *testing.T) {
	t.Parallel()
	c := harness.StartWithOwnFiles(t, plainGateway, nil)
	n1, n2, n3 := c.Nodes[0], c.Nodes[1], c.Nodes[2]
	rollOut := func(p *harness.Node, command string, code int, text string) {
		t.Helper()
		if out, got := c.Cohort(command, "--all", "--settle", "2s", "--data", p.Data); got != code || !strings.Contains(out, text) {
			t.Fatalf("%s on %s: exit code %d, want %d and %q:\n%s", command, p.Name, got, code, text, out)
		}
	}

	socket := filepath.Join(c.Dir, "upstream.sock")
	harness.WriteFile(t, n3.Config, plainGateway+"http-to = "+socket+"\n")
	rollOut(n1, "reload", 1, "accepts no connection from n3")
	rollOut(n2, "upgrade", 1, "accepts no connection from n3")

	n3.Stop()
	n3.Start()
	c.WaitHealthy()
	rollOut(n3, "reload", 1, "its changes were checked again")

	upstream, err := net.Listen("unix", socket)
	if err != nil {
		t.Fatal(err)
	}
	rollOut(n1, "reload", 0, "n3  reloaded")
	upstream.Close()
	rollOut(n1, "reload", 0, "n3  reloaded") // the address has been confirmed

	harness.WriteFile(t, n3.Config, plainGateway+"attach-daemon2 = name=worker,cmd=test -e fixed && exec sleep 1000\n")
	for range 2 {
		rollOut(n1, "reload", 1, "daemon worker on n3 is not healthy")
	}
	harness.WriteFile(t, filepath.Join(c.Dir, "fixed"), "")
	rollOut(n1, "reload", 0, "n3  reloaded")
}

func TestRolloutOfBrokenPythonApplicationStopsAtOneNode(t *testing.T) {
	t.Parallel()
	for _, server := range []string{"gunicorn", "uwsgi"} {
		t.Run(server, func(t *testing.T) {
			t.Parallel()
			testenv.RequireProgram(t, server)
			good := "[cohort]\nwsgi-server = " + server + "\nhttp-socket = 127.0.0.1:8080\nmodule = shop\n"
			bad := strings.Replace(good, "shop", "broken", 1)
			c := harness.StartWithOwnFiles(t, good, map[string]string{
				"shop.py":   harness.ReportingApp("'shop'"),
				"broken.py": "import time\ntime.sleep(2)\nimport nosuch\n",
			})

			expect := func(p *harness.Node, page, ready int) {
				t.Helper()
				res, err := http.Get("http://" + p.HTTP)
				if err != nil {
					t.Fatal(err)
				}
				defer res.Body.Close()

				if body, _ := io.ReadAll(res.Body); res.StatusCode != page || p.Readyz() != ready {
					t.Errorf("%s responds with %d %q and /readyz with %d, want %d and %d", p.Name, res.StatusCode, body, p.Readyz(), page, ready)
				}
			}

			const failure = "application broken failed to load: ModuleNotFoundError: No module named 'nosuch'"
			for range 2 {
				deployConfig(c, bad, 1, "^n1  failed: .*"+failure+".*^n2  skipped\nn3  skipped", "to go back")
				expect(c.Nodes[0], 500, 503)
				expect(c.Nodes[1], 200, 200)
				expect(c.Nodes[2], 200, 200)
			}

			harness.WaitUntil(t, "the status of n2 names the error", func() bool {
				out, code := c.Cohort("status", "--data", c.Nodes[1].Data)
				return code == 5 && strings.Contains(strings.Join(strings.Fields(out), " "), "on n1 is failing: "+failure)
			})
			deployConfig(c, good, 0, "^n1  reloaded .*^n2  reloaded .*^n3  reloaded ")
			expect(c.Nodes[0], 200, 200)
			c.WaitHealthy()
		})
	}
}

func TestUpgradeAllSwitchesEachNodeToItsInstalledBinary(t *testing.T) {
	t.Parallel()
	next := buildBinary(t, "../../cmd/cohort", "main.version=v2.0.0")
	c := harness.NewCluster(t, 3, "[cohort]\nlegion = web 1\nlegion-timing = web lease=30s\nlegion-attach-daemon = web /bin/sleep 1000\n", nil)
	install := func(file string, p *harness.Node) {
		t.Helper()
		harness.Output(t, ".", "ln", "-sfn", file, p.Binary) // the package's test replaces the file instead
	}

	for _, p := range c.Nodes {
		p.Binary = filepath.Join(t.TempDir(), "cohort")
		install(harness.Binary, p)
	}

	c.StartHealthy()
	n1, n2, n3 := c.Nodes[0], c.Nodes[1], c.Nodes[2]
	var before api.Status
	harness.WaitUntil(t, "the lord runs the daemon", func() bool {
		if lord := c.Lord(); lord != nil {
			before, _ = lord.Status()
		}
		return len(before.Daemons) == 1 && before.Daemons[0].PID != 0
	})

	run := func(code int, pattern string, args ...string) {
		t.Helper()
		out, got := c.Cohort(append(args, "--data", n1.Data)...)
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
	if log := n1.Log.String(); !strings.Contains(log, "msg=reloaded") || strings.Contains(log, "msg=upgraded") {
		t.Errorf("the log does not call the reload a reload:\n%s", log)
	}

	// A rollout that another node has announced excludes this one.
	other, announcement := api.NewClient(n2.Data), api.RolloutRequest{ID: "other"}
	if r, err := other.AnnounceRollout(t.Context(), announcement); err != nil || r.Busy {
		t.Fatalf("AnnounceRollout = %+v, %v after the last rollout has ended", r, err)
	}

	run(1, "is in progress", "reload", "--all")
	announcement.Done = true
	if _, err := other.AnnounceRollout(t.Context(), announcement); err != nil {
		t.Fatal(err)
	}

	run(0, `-> v2.0.0`, "upgrade", "--binary", next) // does not change the path of later upgrades
	install(buildBinary(t, "../../cmd/cohort", "main.version=v1.10.0"), n1)
	run(1, "v1.10.0 is older than the running v2.0.0", "upgrade")
	install(next, n1)

	install(next, n2)
	install(harness.Binary, n3)
	run(0, `^n2  upgraded: cohort \S+ -> v2.0.0 .*different versions: .*devel\s+on\s+n3`, "upgrade", "--all", "--settle", "1s")
	install(next, n3)
	run(0, `\A(n\d  upgraded: cohort (v2.0.0 \(same version\)|\S+ -> v2.0.0) [^\n]*\n){3}\z`, "upgrade", "--all", "--settle", "1s")
	after, err := c.Lord().Status()
	if err != nil || after.Version != "v2.0.0" || after.Legions[0].Epoch != before.Legions[0].Epoch || after.Daemons[0].PID != before.Daemons[0].PID {
		t.Errorf("the lord has the status %+v (%v), want v2.0.0 with the epoch and the daemon of %+v", after, err, before)
	}
}
