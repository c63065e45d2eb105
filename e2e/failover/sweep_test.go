//go:build integration

package failover

import (
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/internal/testenv"
)

// After a crash, a node kills the daemons that only their rlimit tag identifies, but not another user's process with a copy of it.
func TestSweepIgnoresRlimitTagOfUnreachableUser(t *testing.T) {
	t.Parallel()
	c := harness.NewCluster(t, 1, fmt.Sprintf(`[cohort]
daemon-pid-namespace = off
attach-daemon2 = name=own,cmd=(setsid env -i sleep 90101 &); exec sleep 90102
attach-daemon2 = name=other,uid=%[1]d,gid=%[1]d,cmd=(setsid env -i sleep 90103 &); exec sleep 90104
`, harness.DaemonUID), nil)

	harness.RunAsServiceUser(c, harness.UnitCapabilities)
	c.StartAll()
	c.WaitReady()
	find := func(prefixes ...string) []harness.Process {
		return slices.DeleteFunc(c.Processes(), func(p harness.Process) bool {
			return !slices.ContainsFunc(prefixes, func(prefix string) bool { return strings.HasPrefix(p.Command, prefix) })
		})
	}

	var detached []harness.Process
	harness.WaitUntil(t, "the daemons run", func() bool { detached = find("sleep 90101", "sleep 90103"); return len(detached) == 2 })
	limits, _ := os.ReadFile(fmt.Sprintf("/proc/%d/limits", detached[0].PID))
	_, tag, _ := strings.Cut(string(limits), "Max realtime timeout")
	impostor := exec.Command(testenv.RequireProgram(t, "prlimit"), "--rttime="+strings.Fields(tag)[0]+":", "sleep", "90105")
	impostor.Dir, impostor.SysProcAttr = c.Dir, &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: harness.DaemonUID + 1}}
	if err := impostor.Start(); err != nil {
		t.Fatal(err)
	}
	defer impostor.Wait()
	defer impostor.Process.Kill()
	harness.WaitUntil(t, "the other user's process runs", func() bool { return len(find("sleep 90105")) == 1 })

	guardians := find("cohort-guardian")
	for _, g := range guardians {
		unix.Kill(g.PID, unix.SIGSTOP)
	}
	c.Nodes[0].Kill()
	for _, g := range guardians {
		unix.Kill(g.PID, unix.SIGKILL)
	}

	old := append(find("sleep 90102", "sleep 90104"), detached...)
	c.StartAll()
	harness.WaitUntil(t, "the daemons run again", func() bool {
		return len(slices.DeleteFunc(find("sleep 90102", "sleep 90104"), func(p harness.Process) bool { return slices.Contains(old, p) })) == 2
	})

	for _, p := range c.Processes() {
		if slices.Contains(old, p) {
			t.Errorf("%s survived the sweep", p.Command)
		}
	}
	if len(find("sleep 90105")) != 1 {
		t.Error("the sweep killed the process of another user")
	}
}
