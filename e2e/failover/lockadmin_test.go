//go:build integration

package failover

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/e2e/internal/harness"
)

// startLockNodesWith is like startLockNodes, with the given options, and returns the lord of the legion web first.
func startLockNodesWith(t *testing.T, options string) (c *harness.Cluster, lord, other *harness.Node) {
	t.Parallel()
	c = harness.NewCluster(t, 3, "[cohort]\n"+options, nil)
	for i, p := range c.Nodes {
		p.HTTP = ""
		p.Args = []string{"--app-socket", filepath.Join(c.Dir, p.Name+".sock"), "--legion", fmt.Sprint("web ", 100-i)}
	}
	c.StartAll()
	c.WaitReady()
	awaitLordship(c.Nodes[0])
	return c, c.Nodes[0], c.Nodes[1]
}

func awaitLordship(p *harness.Node) {
	harness.WaitUntil(p.Cluster.T, p.Name+" is lord", func() bool {
		s, err := api.NewClient(p.Data).Status(p.Cluster.T.Context())
		return err == nil && s.Legions[0].IsLord
	})
}

const untilFinishScript = "echo ready; until [ -e finish ]; do sleep 0.05; done"

func TestDrainNamesStoppedHolderAndKeepsItsHold(t *testing.T) {
	c, lord, other := startLockNodesWith(t, "")
	job := lord.LockScript("backup", untilFinishScript).WaitOutput("ready")
	drain := lord.StartAdmin("drain --wait 1h")
	awaitLordship(other)
	lord.LockScript("new --nonblock", "true").Expect(75, "")
	harness.WriteFile(t, filepath.Join(c.Dir, "finish"), "")
	job.Expect(0, "")
	drain.Expect(0, "waiting for the holder of lock backup")

	job = other.LockScript("report --min-hold 1h", harness.IdleScript).WaitOutput("ready")
	other.StartAdmin("drain").
		WaitOutput(fmt.Sprintf("stopped the holder of lock report (pid %d on %s)", job.Process.Pid, other.Name)).
		WaitOutput("lock report stays in its --min-hold until")
	job.Expect(76, "drained")
	c.Nodes[2].LockScript("report --nonblock", "true").Expect(75, "")

	lord.StartAdmin("locks stop report").WaitOutput("ended the --min-hold")
	c.Nodes[2].LockScript("report --nonblock", "true").Expect(0, "")
}

const interruptedByUpgrade = "an upgrade or reload of the node interrupted the wait; the operation may still be in progress, so repeat the command"

func TestDrainThatWaitsForLockHolderNamesUpgrade(t *testing.T) {
	c, lord, other := startLockNodesWith(t, "")
	job := lord.LockScript("backup", untilFinishScript).WaitOutput("ready")
	interrupted := lord.StartAdmin("drain --wait 1h")
	awaitLordship(other)

	lord.StartAdmin("upgrade").Expect(0, "")
	interrupted.Expect(1, interruptedByUpgrade)

	repeated := lord.StartAdmin("drain --wait 1h")
	harness.WaitUntil(t, "the drain names the holder", func() bool { return strings.Contains(repeated.ErrOut.String(), "backup") })
	harness.WriteFile(t, filepath.Join(c.Dir, "finish"), "")
	job.Expect(0, "")
	repeated.Expect(0, "waiting for the holder")
}

func TestShutdownHandsOverLegionsBeforeLockHolderExits(t *testing.T) {
	c, lord, other := startLockNodesWith(t, "")
	job := lord.LockScript("slow --stop-grace 1h", "trap 'echo TERM' TERM; "+untilFinishScript).WaitOutput("ready")
	lord.Signal(syscall.SIGTERM)
	job.WaitOutput("TERM") // a command that finishes before its stop keeps its own exit code
	awaitLordship(other)

	for _, p := range []*harness.Node{other, lord} {
		p.WaitAdminOutput("status", `(?s)DEGRADED.*node-stopping.*lock\s+slow`)
	}
	lord.WaitAdminOutput("status", "node "+lord.Name+" +stopping, up")
	harness.WaitUntil(t, "the log names the holder", func() bool {
		return regexp.MustCompile(`shutdown waits for a lock holder.* lock=slow`).MatchString(lord.Log.String())
	})
	if job.Exited() {
		t.Error("the holder did not get its stop grace")
	}
	harness.WriteFile(t, filepath.Join(c.Dir, "finish"), "")
	job.Expect(76, "shutting down")
}

func TestLocksShowsAndStopsHolderAndFailuresRaiseAlarm(t *testing.T) {
	alarms := filepath.Join(t.TempDir(), "alarms")
	c, a, b := startLockNodesWith(t, "lock-required = job\nalarm = ops cmd:cat >>"+alarms+"\nalarm-on = ops lock-failing\n")
	job := a.LockScript("job --min-hold 24h", harness.IdleScript).WaitOutput("ready")
	b.WaitAdminOutput("locks", fmt.Sprintf(`job +%s +\d+ +0 +running +\d+s +%d +%d +-`, a.Name, os.Getuid(), job.Process.Pid))
	b.StartAdmin("locks stop job").Expect(0, "")
	job.Expect(76, "cohort locks stop")
	b.WaitAdminOutput("locks", `free .* stopped on `+a.Name)

	job = a.LockScript("job", harness.IdleScript).WaitOutput("ready")
	signalPID(t, job.Process.Pid, syscall.SIGTERM)
	b.WaitAdminOutput("locks", `free .* terminated on `+a.Name)

	for _, p := range c.Nodes {
		p.LockScript("job", "exit 3").Expect(3, "")
	}
	b.WaitAdminOutput("status", `(?s)DEGRADED.*lock-failing.*exit\s+code\s+3`)
	harness.WaitUntil(t, "the alarm", func() bool {
		text, _ := os.ReadFile(alarms)
		return strings.Contains(string(text), "lock-failing (job)")
	})
}
