//go:build integration

package daemons

import (
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/daemons/deadline"
	"github.com/cohortd/cohort/internal/clock"
)

// A guardian takes deadlines of its own epoch only: a newer one of another says nothing about its lease.
func TestExtendIgnoresRenewalOfOtherEpoch(t *testing.T) {
	now := clock.System{}.Now()
	before := now
	before.Boot, before.Mono, before.Raw = before.Boot-time.Minute, before.Mono-time.Minute, before.Raw-time.Minute
	g := &guardianProcess{clock: clock.System{}, phase: phaseRunning, deadline: deadline.Deadline{Timing: Timing{Lease: time.Hour, Kill: time.Second}, Since: before}}
	defer g.killTimer.stop()
	g.assignment.Spec.Epoch = 7
	g.extend(&Message{Kind: KindExtend, Epoch: 8, Since: now})
	if g.deadline.Since != before {
		t.Error("a deadline of epoch 8 counts for epoch 7")
	}
	g.extend(&Message{Kind: KindExtend, Epoch: 7, Since: now})
	if g.deadline.Since != now {
		t.Error("a deadline of its own epoch does not count")
	}
}

// There are two killers (R13, R35): the node at the kill time, the kernel's timer half a kill time later. With so long
// a kill time the node is first, however busy the machine is.
func TestNodeKillsPausedGuardian(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	c := f.leasedSpec("sleep 1000")
	c.Timing.Lease, c.Timing.Soft, c.Timing.Kill = 17*time.Second, 13*time.Second, 12*time.Second
	var log strings.Builder
	g := f.startGuardian(c, startOptions{}, bufferLog(&log))
	last := awaitRenewed(t, g, "up", func() bool { return f.countContaining("sleep 1000") == 1 })
	g.process.Signal(unix.SIGSTOP)
	awaitClosed(t, "down", g.Down(), longTimeout)
	if !strings.Contains(log.String(), "killing a guardian and all it runs") {
		t.Errorf("the guardian died %v after the last renewal, and the node had not killed it:\n%s", clock.System{}.Now().Longest(last), log.String())
	}
	if left := f.liveProcesses(); len(left) != 0 {
		t.Errorf("%d programs live", len(left))
	}
}
