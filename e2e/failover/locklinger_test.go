//go:build integration

package failover

import (
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cohortd/cohort/e2e/internal/harness"
)

func TestLockWaitsForRemainingProcesses(t *testing.T) {
	c := startLockNodes(t, 3)
	a, b := c.Nodes[0], c.Nodes[1]

	// The compressor outlives the shell by more than a lease, and the next holder must find the whole archive.
	first := a.AppCommand(harness.Binary, "lock", "r", "--stop-grace", "1m", "--", "bash", "-c",
		"echo ready; seq 1000 | tee >(sleep 6; gzip >c.gz) >c.txt").Launch().WaitOutput("ready")
	next := b.LockScript("r", "gunzip <c.gz | cmp - c.txt")

	a.LockScript("x --stop-grace 1s", "setsid sleep 1000 &").Expect(77, "sleep (pid")
	a.LockScript("x --stop-grace 1h", "sleep 1000 & exit 3").Expect(3, "foreground")
	a.LockScript("x --stop-grace 1h", "sleep 1000 & kill -9 $$").Expect(137, "")
	first.Expect(0, "")
	next.Expect(0, "")

	const outlivesShell = "(while kill -0 $$ 2>/dev/null; do sleep 0.05; done; echo ready; exec sleep 1000) &"
	l := a.LockScript("x --stop-grace 1h", outlivesShell).WaitOutput("ready")
	signalPID(t, l.Process.Pid, syscall.SIGTERM)
	l.Expect(-int(syscall.SIGTERM), "")

	l = a.LockScript("x --stop-grace 1h", outlivesShell).WaitOutput("ready")
	a.StartAdmin("drain --force").Expect(0, "lock x")
	l.Expect(76, "drained")

	l = b.LockScript("x --stop-grace 1h", outlivesShell).WaitOutput("ready")
	b.Kill()
	l.Expect(76, "not renewed in time")
}

func TestLockStopsCommandAfterMaxHold(t *testing.T) {
	a := startLockNodes(t, 3).Nodes[0]
	hung := a.LockScript("job --max-hold 4s", "trap 'exit 0' TERM; "+harness.IdleScript).WaitOutput("ready")
	a.LockScript("job --max-hold 3s", "true").Expect(0, "") // the wait for the lock does not count
	hung.Expect(124, "--max-hold")

	a.LockScript("job --max-hold 1s --stop-grace 100ms", "trap '' TERM; "+harness.IdleScript).Expect(124, "--max-hold")
	a.WaitAdminOutput("locks", `exit code 124 \(SIGKILL\)`)
}

func TestJobsWaitForRemainingProcesses(t *testing.T) {
	options := "daemons-stop-grace = 4\n" +
		"exec-asap = " + finishLater("asap") + "exec-pre-app = " + finishLater("start") +
		"legion-touch-exec = web trigger " + finishLater("touch") +
		"legion-cron = web 0 0 1 1 -1 setsid sleep 1000 & " + finishLater("cron")

	c, lord, _ := startLockNodesWith(t, options)
	harness.WriteFile(t, filepath.Join(c.Dir, "trigger"), time.Now().String())
	status, err := lord.Status()
	if err != nil {
		t.Fatal(err)
	}
	if code := lord.StartAdmin("cron run " + status.Crons[0].Name).Code(); code != 0 {
		t.Errorf("cron run exited with %d", code)
	}

	for name := range strings.FieldsSeq("asap start touch cron") {
		harness.WaitUntil(t, "the output of "+name, func() bool { return c.FileText(name+".out") == "done\n" })
	}
}

// finishLater returns the rest of a configuration line: a command that exits before its output is written.
func finishLater(name string) string { return "(sleep 0.3 && echo done >" + name + ".out) & true\n" }
