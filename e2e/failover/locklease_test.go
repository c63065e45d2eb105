//go:build integration

package failover

import (
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/cohortd/cohort/e2e/internal/harness"
)

func TestLockWithLongLeaseSurvivesQuorumLoss(t *testing.T) {
	c := startLockNodes(t, 3, "--lock-max-lease", "10m")
	n := c.Nodes[0]
	long := n.LockScript("long --lease 10m", "echo ready; until test -e finish; do sleep 0.05; done").WaitOutput("ready")
	short := n.LockScript("short", harness.IdleScript).WaitOutput("ready")

	for _, p := range c.Nodes[1:] {
		p.Signal(syscall.SIGSTOP)
	}
	short.Expect(76, "not renewed in time")
	for _, p := range c.Nodes[1:] {
		p.Signal(syscall.SIGCONT)
	}

	var events string
	harness.WaitUntil(t, "the event lock-lost", func() bool {
		events, _ = c.Cohort("events", "--data", n.Data)
		return strings.Contains(events, "lock-lost")
	})

	for line := range strings.Lines(events) {
		if strings.Contains(line, "lock-lost") && !strings.Contains(line, "short on "+n.Name) {
			t.Errorf("unexpected event %s", line)
		}
	}

	harness.WriteFile(t, filepath.Join(c.Dir, "finish"), "")
	long.Expect(0, "")
	if code := c.Nodes[1].LockScript("long", "true").Code(); code != 0 {
		t.Errorf("the next holder exited with %d", code)
	}
}
