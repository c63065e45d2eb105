//go:build integration

package e2e

import (
	"fmt"
	"strings"
	"syscall"
	"testing"

	"github.com/cohortd/cohort/internal/testenv"
)

func TestLockSendsStopSignal(t *testing.T) {
	n := startLockNodes(t, 1).nodes[0]
	const script = "trap 'echo INT; exit' INT; " + idleScript
	l := n.lockScript("x --stop-signal INT", script).awaitOutput("ready")
	signalPID(t, l.Process.Pid, syscall.SIGTERM)
	l.awaitOutput("INT").expect(0, "")

	l = n.lockScript("x --stop-signal USR1", idleScript).awaitOutput("ready")
	signalPID(t, l.Process.Pid, syscall.SIGTERM)
	l.expect(-int(syscall.SIGTERM), "")

	l = n.lockScript("x --stop-signal INT", script).awaitOutput("ready")
	n.startAdmin("drain").awaitOutput("stopped the holder of lock x")
	l.awaitOutput("INT").expect(76, "drained")
	n.awaitAdminOutput("locks", "drained on")
}

func TestDrainReportsSIGKILLAndMissingStandby(t *testing.T) {
	c := startLockNodes(t, 3, "--lock-required", "main", "--lock-required", "child")
	a, b := c.nodes[0], c.nodes[1]
	holders := map[string]*lockProcess{
		"main":  a.lockScript("main --stop-grace 300ms", "trap '' TERM; "+idleScript).awaitOutput("ready"),
		"child": a.lockScript("child --stop-grace 300ms", daemonizeScript+idleScript).awaitOutput("ready"),
	}
	b.lockScript("child", "true") // its exit replaces the record of the kill
	c.awaitWaiters("child", 1)

	drain := a.startAdmin("drain --force")
	drain.expect(0, "required lock main has no waiter on another node, so no holder will follow")
	if strings.Contains(drain.stderr.String(), "required lock child") {
		t.Errorf("drain warned about a lock with a standby: %s", &drain.stderr)
	}

	for name, l := range holders {
		l.expect(76, "killed with SIGKILL")
		drain.awaitOutput(fmt.Sprintf("lock %s (pid %d on %s) was killed with SIGKILL", name, l.Process.Pid, a.name))
	}
	b.awaitAdminOutput("locks", `main .* drained \(SIGKILL\) on `+a.name)
}

func TestMaxHoldSignalsAllProcessesOnce(t *testing.T) {
	n := startLockNodes(t, 1).nodes[0]
	const script = `bash -c 'trap "sleep 0.3 && echo cleaned" TERM; sleep 60; true'`
	direct := n.lockScript("direct --max-hold 2s", "exec "+script)
	nested := n.lockScript("nested --max-hold 2s", script+"; true") // the cleanup outlives the main process
	direct.awaitOutput("cleaned").expect(124, "--max-hold")
	nested.awaitOutput("cleaned").expect(124, "--max-hold")
}

func TestLockAdviceOnAgentsAvoidsExitCode77(t *testing.T) {
	testenv.RequireProgram(t, "gpg-agent")
	n := startLockNodes(t, 1).nodes[0]
	const startAgent = "export GNUPGHOME=$PWD; gpgconf --launch gpg-agent"
	n.lockScript("x", pageBlock(t, "reference/locks.md", "How CMD runs", "sh")+startAgent).expect(0, "")
	n.lockScript("x --stop-grace 300ms", startAgent).expect(77, "gpg-agent")
}
