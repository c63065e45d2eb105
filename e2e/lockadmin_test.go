//go:build integration

package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"github.com/cohortd/cohort/api"
)

// startLockNodesWith is like startLockNodes, with the given options, and returns the lord of the legion web first.
func startLockNodesWith(t *testing.T, options string) (c *testCluster, lord, other *nodeProcess) {
	t.Parallel()
	c = newTestCluster(t, 3, "[cohort]\n"+options, nil)
	for i, p := range c.nodes {
		p.http = ""
		p.args = []string{"--app-socket", filepath.Join(c.dir, p.name+".sock"), "--legion", fmt.Sprint("web ", 100-i)}
	}
	c.startAll()
	c.awaitReady()
	c.nodes[0].awaitLordship()
	return c, c.nodes[0], c.nodes[1]
}

func (p *nodeProcess) awaitLordship() {
	waitUntil(p.cluster.t, p.name+" is lord", func() bool {
		s, err := api.NewClient(p.data).Status(p.cluster.t.Context())
		return err == nil && s.Legions[0].IsLord
	})
}

func (p *nodeProcess) startAdmin(args string) *lockProcess {
	return p.appCommand(append([]string{binary, "--data", p.data}, strings.Fields(args)...)...).start()
}

// awaitAdminOutput repeats a command until its output matches pattern.
func (p *nodeProcess) awaitAdminOutput(args, pattern string) {
	t := p.cluster.t
	t.Helper()
	var output string
	defer func() { t.Logf("cohort %s:\n%s", args, output) }()
	waitUntil(t, "output "+pattern, func() bool {
		l := p.startAdmin(args)
		l.code()
		output = l.stdout.String()
		return regexp.MustCompile(pattern).MatchString(output)
	})
}

const untilFinishScript = "echo ready; until [ -e finish ]; do sleep 0.05; done"

func TestDrainNamesStoppedHolderAndKeepsItsHold(t *testing.T) {
	c, lord, other := startLockNodesWith(t, "")
	job := lord.lockScript("backup", untilFinishScript).awaitOutput("ready")
	drain := lord.startAdmin("drain --wait 1h")
	other.awaitLordship()
	lord.lockScript("new --nonblock", "true").expect(75, "")
	writeFile(t, filepath.Join(c.dir, "finish"), "")
	job.expect(0, "")
	drain.expect(0, "waiting for the holder of lock backup")

	job = other.lockScript("report --min-hold 1h", idleScript).awaitOutput("ready")
	other.startAdmin("drain").
		awaitOutput(fmt.Sprintf("stopped the holder of lock report (pid %d on %s)", job.Process.Pid, other.name)).
		awaitOutput("lock report stays in its --min-hold until")
	job.expect(76, "drained")
	c.nodes[2].lockScript("report --nonblock", "true").expect(75, "")

	lord.startAdmin("locks stop report").awaitOutput("ended the --min-hold")
	c.nodes[2].lockScript("report --nonblock", "true").expect(0, "")
}

const interruptedByUpgrade = "an upgrade or reload of the node interrupted the wait; the operation may still be in progress, so repeat the command"

func TestDrainThatWaitsForLockHolderNamesUpgrade(t *testing.T) {
	c, lord, other := startLockNodesWith(t, "")
	job := lord.lockScript("backup", untilFinishScript).awaitOutput("ready")
	interrupted := lord.startAdmin("drain --wait 1h")
	other.awaitLordship()

	lord.startAdmin("upgrade").expect(0, "")
	interrupted.expect(1, interruptedByUpgrade)

	repeated := lord.startAdmin("drain --wait 1h")
	waitUntil(t, "the drain names the holder", func() bool { return strings.Contains(repeated.stderr.String(), "backup") })
	writeFile(t, filepath.Join(c.dir, "finish"), "")
	job.expect(0, "")
	repeated.expect(0, "waiting for the holder")
}

func TestShutdownHandsOverLegionsBeforeLockHolderExits(t *testing.T) {
	c, lord, other := startLockNodesWith(t, "")
	job := lord.lockScript("slow --stop-grace 1h", "trap 'echo TERM' TERM; "+untilFinishScript).awaitOutput("ready")
	lord.signal(syscall.SIGTERM)
	job.awaitOutput("TERM") // a command that finishes before its stop keeps its own exit code
	other.awaitLordship()

	for _, p := range []*nodeProcess{other, lord} {
		p.awaitAdminOutput("status", `(?s)DEGRADED.*node-stopping.*lock\s+slow`)
	}
	lord.awaitAdminOutput("status", "node "+lord.name+" +stopping, up")
	waitUntil(t, "the log names the holder", func() bool {
		return regexp.MustCompile(`shutdown waits for a lock holder.* lock=slow`).MatchString(lord.log.String())
	})
	if job.exited() {
		t.Error("the holder did not get its stop grace")
	}
	writeFile(t, filepath.Join(c.dir, "finish"), "")
	job.expect(76, "shutting down")
}

func TestLocksShowsAndStopsHolderAndFailuresRaiseAlarm(t *testing.T) {
	alarms := filepath.Join(t.TempDir(), "alarms")
	c, a, b := startLockNodesWith(t, "lock-required = job\nalarm = ops cmd:cat >>"+alarms+"\nalarm-on = ops lock-failing\n")
	job := a.lockScript("job --min-hold 24h", idleScript).awaitOutput("ready")
	b.awaitAdminOutput("locks", fmt.Sprintf(`job +%s +\d+ +0 +running +\d+s +%d +%d +-`, a.name, os.Getuid(), job.Process.Pid))
	b.startAdmin("locks stop job").expect(0, "")
	job.expect(76, "cohort locks stop")
	b.awaitAdminOutput("locks", `free .* stopped on `+a.name)

	job = a.lockScript("job", idleScript).awaitOutput("ready")
	signalPID(t, job.Process.Pid, syscall.SIGTERM)
	b.awaitAdminOutput("locks", `free .* terminated on `+a.name)

	for _, p := range c.nodes {
		p.lockScript("job", "exit 3").expect(3, "")
	}
	b.awaitAdminOutput("status", `(?s)DEGRADED.*lock-failing.*exit\s+code\s+3`)
	waitUntil(t, "the alarm", func() bool {
		text, _ := os.ReadFile(alarms)
		return strings.Contains(string(text), "lock-failing (job)")
	})
}
