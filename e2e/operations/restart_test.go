//go:build integration

package operations

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/internal/testenv"
)

func TestRestartOfBrokenReleaseStopsAtFirstNode(t *testing.T) {
	t.Parallel()
	const sleeper = "exec sleep 1000\n"
	const rackApp = "run lambda { |env| [200, {}, ['ok']] }\n"
	for name, tt := range map[string]struct {
		ini, file, good, broken string
		processes               int
	}{
		"plain": {"attach-daemon2 = name=plain,cmd=sh release", "release", sleeper, "sleep 0.5; exit 1", 3},
		"mail":  {"mule = name=mail,cmd=sh release,instances=2", "release", sleeper, "exit 1", 6},
		"wsgi":  {"module = shop", "shop.py", harness.ReportingApp("'ok'"), "import nosuch", 3},
		"rack":  {"rack = config.ru\nlazy-apps = true", "config.ru", rackApp, "require 'nosuch'", 3},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			testenv.RequireProgram(t, "uwsgi")
			c := harness.StartWithOwnFiles(t, "[cohort]\nhttp-socket = 127.0.0.1:8080\n"+tt.ini+"\n", map[string]string{tt.file: tt.good})
			waitForHealthyDaemons(c, tt.processes)
			restart := "ssh n3 cohort daemons restart --settle 2s " + name

			harness.WriteFile(t, filepath.Join(c.Dir, tt.file), tt.broken)
			runRecipe(c, restart+" --node n2", 1, "restart "+name+" on n2: ")
			runRecipe(c, restart, 1, "restart "+name+" on n2: ", `not restarted: n1, (n2 \(mail-2\), )?n3$`, "to go back")
			waitForHealthyDaemons(c, tt.processes-1)

			harness.WriteFile(t, filepath.Join(c.Dir, tt.file), tt.good)
			runRecipe(c, restart, 0, strings.Repeat("^restarted .*", tt.processes))
		})
	}
}

func TestRestartWithNeedAppStopsOnlyOneNode(t *testing.T) {
	t.Parallel()
	testenv.RequireProgram(t, "uwsgi")
	good := harness.ReportingApp("'ok'")
	c := harness.StartWithOwnFiles(t, "[cohort]\nhttp-socket = 127.0.0.1:8080\nmodule = shop\nneed-app = true\n", map[string]string{"shop.py": good})
	waitForHealthyDaemons(c, 3)
	const restart = "ssh n1 cohort daemons restart wsgi --settle 1s"

	harness.WriteFile(t, filepath.Join(c.Dir, "shop.py"), "import nosuch")
	runRecipe(c, restart, 1, "restart wsgi on n2: ", "not restarted: n3, n1$", "start any node that has exited")
	runRecipe(c, restart, 1, "already down: n2", "restore the previous release and start that node; --node .* quorum")
	waitForHealthyDaemons(c, 2)

	harness.WriteFile(t, filepath.Join(c.Dir, "shop.py"), good)
	runRecipe(c, restart+" --node n3", 0)
	runRecipe(c, restart+" --settle 0", 3, "^restarted wsgi on n1")

	// The node that runs the command reports its own failure.
	harness.WriteFile(t, filepath.Join(c.Dir, "shop.py"), "import nosuch")
	runRecipe(c, restart+" --node n1", 1, "to go back")
}

func TestRestartExcludesOthersUntilInterrupted(t *testing.T) {
	t.Parallel()
	const ini = "[cohort]\nattach-daemon2 = name=a,cmd=sleep 1000\nattach-daemon2 = name=b,cmd=sleep 1000\n"
	c := harness.StartWithOwnFiles(t, ini, nil)
	waitForHealthyDaemons(c, 6)

	first := c.Nodes[0].StartAdmin("daemons restart a --settle 1h")
	harness.WaitUntil(t, "the restart waits", func() bool { return strings.Contains(first.ErrOut.String(), "a on n1: healthy") })
	runRecipe(c, "ssh n2 cohort daemons restart a --node n3", 1, "another restart of a")
	runRecipe(c, "ssh n2 cohort reload --all", 1, "a daemons restart .* is in progress")
	runRecipe(c, "ssh n2 cohort daemons restart b --settle 100ms", 0)
	runRecipe(c, "ssh n2 cohort daemons restart a --node n3 --settle 0", 0)

	first.Process.Signal(os.Interrupt)
	first.Expect(1, "interrupted")
	runRecipe(c, "ssh n3 cohort daemons restart a --node n2 --settle 1s --json", 0, `"restarts": 1,`)

	for _, p := range c.Nodes {
		harness.WriteFile(t, p.Config, strings.Replace(ini, "1000", "2000", 1))
	}
	rollout := c.Nodes[0].StartAdmin("reload --all --settle 1h")
	c.Nodes[0].WaitAdminOutput("daemons", "sleep 2000")
	runRecipe(c, "ssh n2 cohort daemons restart b", 1, "is in progress")
	rollout.Process.Signal(os.Interrupt)
	rollout.Code()

	c.Nodes[1].Kill()
	c.Nodes[2].Kill()
	runRecipe(c, "ssh n1 cohort daemons restart b --settle 1s", 3, "^restarted b on n1")
}

func TestRestartCanBeRepeatedAfterUpgradeInterruptsIt(t *testing.T) {
	t.Parallel()
	c := harness.StartWithOwnFiles(t, "[cohort]\nattach-daemon2 = name=a,cmd=sleep 1000\n", nil)
	waitForHealthyDaemons(c, 3)

	first := c.Nodes[1].StartAdmin("daemons restart a --settle 1h")
	harness.WaitUntil(t, "the restart waits", func() bool { return strings.Contains(first.ErrOut.String(), "a on n1: healthy") })
	runRecipe(c, "ssh n2 cohort upgrade", 0)
	first.Expect(1, "repeat the command")
	runRecipe(c, "ssh n3 cohort daemons restart a --node n3 --settle 100ms", 0)
}

func TestRestartDoesNotWaitForBrokenApplication(t *testing.T) {
	t.Parallel()
	testenv.RequireProgram(t, "gunicorn")
	const server = "exec gunicorn --bind unix:$COHORT_SOCKET wsgiref.simple_server:demo_app"
	p := harness.StartNode(t, "[cohort]\nhttp-timeout = 3600\n"+
		"app = name=good,mount=/good,cmd="+server+"\n"+
		"app = name=hung,mount=/hung,cmd=test -e fixed || exec sleep 1000; "+server+"\n")
	c := p.Cluster
	waitForHealthyDaemons(c, 1)

	runRecipe(c, "ssh n1 cohort daemons restart hung --settle 0", 0)
	p.WaitAdminOutput("daemons --json", `"health_error": ".*app-hung`) // the gate's error quotes it
	runRecipe(c, "ssh n1 cohort daemons restart good --settle 1s", 0)
	harness.WriteFile(t, filepath.Join(c.Dir, "fixed"), "")
	runRecipe(c, "ssh n1 cohort daemons restart hung --settle 1s", 0)
}

// The gate's tests, which use virtual time, show that it waits for as long as a node reports here.
func TestStatusReportsStartTimeoutOfHealthCheck(t *testing.T) {
	t.Parallel()
	p := harness.StartNode(t, "[cohort]\nattach-daemon2 = cmd=sleep 1000,health=cmd:true,health-start=150s\n")
	waitForHealthyDaemons(p.Cluster, 1)

	s, err := api.NewClient(p.Data).MemberStatus(t.Context(), p.Name)
	if err != nil || s.Daemons[0].StartTimeout != 160*time.Second {
		t.Errorf("daemons = %+v, %v; want a start timeout of 160 s", s.Daemons, err)
	}
}
