//go:build integration

package e2e

import (
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

func TestLockWithLongLeaseSurvivesQuorumLoss(t *testing.T) {
	c := startLockNodes(t, 3, "--lock-max-lease", "10m")
	n := c.nodes[0]
	long := n.lockScript("long --lease 10m", "echo ready; until test -e finish; do sleep 0.05; done").awaitOutput("ready")
	short := n.lockScript("short", idleScript).awaitOutput("ready")

	for _, p := range c.nodes[1:] {
		p.signal(syscall.SIGSTOP)
	}
	short.expect(76, "not renewed in time")
	for _, p := range c.nodes[1:] {
		p.signal(syscall.SIGCONT)
	}

	var events string
	waitUntil(t, "the event lock-lost", func() bool {
		events, _ = c.cohort("events", "--data", n.data)
		return strings.Contains(events, "lock-lost")
	})

	for line := range strings.Lines(events) {
		if strings.Contains(line, "lock-lost") && !strings.Contains(line, "short on "+n.name) {
			t.Errorf("unexpected event %s", line)
		}
	}

	writeFile(t, filepath.Join(c.dir, "finish"), "")
	long.expect(0, "")
	if code := c.nodes[1].lockScript("long", "true").code(); code != 0 {
		t.Errorf("the next holder exited with %d", code)
	}
}
