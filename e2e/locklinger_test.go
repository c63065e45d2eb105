//go:build integration

package e2e

import (
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"
)

func TestLockWaitsForRemainingProcesses(t *testing.T) {
	c := startLockNodes(t, 3)
	a, b := c.nodes[0], c.nodes[1]

	// The compressor outlives the shell by more than a lease, and the next holder must find the whole archive.
	first := a.appCommand(binary, "lock", "r", "--stop-grace", "1m", "--", "bash", "-c",
		"echo ready; seq 1000 | tee >(sleep 6; gzip >c.gz) >c.txt").start().awaitOutput("ready")
	next := b.lockScript("r", "gunzip <c.gz | cmp - c.txt")

	a.lockScript("x --stop-grace 1s", "setsid sleep 1000 &").expect(77, "sleep (pid")
	a.lockScript("x --stop-grace 1h", "sleep 1000 & exit 3").expect(3, "foreground")
	a.lockScript("x --stop-grace 1h", "sleep 1000 & kill -9 $$").expect(137, "")
	first.expect(0, "")
	next.expect(0, "")

	const outlivesShell = "(while kill -0 $$ 2>/dev/null; do sleep 0.05; done; echo ready; exec sleep 1000) &"
	l := a.lockScript("x --stop-grace 1h", outlivesShell).awaitOutput("ready")
	signalPID(t, l.Process.Pid, syscall.SIGTERM)
	l.expect(-int(syscall.SIGTERM), "")

	l = a.lockScript("x --stop-grace 1h", outlivesShell).awaitOutput("ready")
	a.startAdmin("drain --force").expect(0, "lock x")
	l.expect(76, "drained")

	l = b.lockScript("x --stop-grace 1h", outlivesShell).awaitOutput("ready")
	b.kill()
	l.expect(76, "not renewed in time")
}

func TestLockStopsCommandAfterMaxHold(t *testing.T) {
	a := startLockNodes(t, 3).nodes[0]
	hung := a.lockScript("job --max-hold 4s", "trap 'exit 0' TERM; "+idleScript).awaitOutput("ready")
	a.lockScript("job --max-hold 3s", "true").expect(0, "") // the wait for the lock does not count
	hung.expect(124, "--max-hold")

	a.lockScript("job --max-hold 1s --stop-grace 100ms", "trap '' TERM; "+idleScript).expect(124, "--max-hold")
	a.awaitAdminOutput("locks", `exit code 124 \(SIGKILL\)`)
}

func TestJobsWaitForRemainingProcesses(t *testing.T) {
	options := "daemons-stop-grace = 4\n" +
		"exec-asap = " + finishLater("asap") + "exec-pre-app = " + finishLater("start") +
		"legion-touch-exec = web trigger " + finishLater("touch") +
		"legion-cron = web 0 0 1 1 -1 sleep 1000 & " + finishLater("cron")

	c, lord, _ := startLockNodesWith(t, options)
	writeFile(t, filepath.Join(c.dir, "trigger"), time.Now().String())
	status, err := lord.status()
	if err != nil {
		t.Fatal(err)
	}
	if code := lord.startAdmin("cron run " + status.Crons[0].Name).code(); code != 0 {
		t.Errorf("cron run exited with %d", code)
	}

	for name := range strings.FieldsSeq("asap start touch cron") {
		waitUntil(t, "the output of "+name, func() bool { return c.fileText(name+".out") == "done\n" })
	}
}

// finishLater returns the rest of a configuration line: a command that exits before its output is written.
func finishLater(name string) string { return "(sleep 0.3 && echo done >" + name + ".out) & true\n" }
