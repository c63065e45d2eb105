//go:build integration

package daemons

import (
	"os"
	"os/exec"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/internal/testenv"
)

func TestDaemonOfAnotherUserInheritsNoCapabilityFromRoot(t *testing.T) {
	if os.Geteuid() != 0 {
		testenv.SkipOrFail(t, "starting a program as another user requires root")
	}

	const isNodeEnv = "DAEMONS_TEST_HAS_INHERITABLE"
	if os.Getenv(isNodeEnv) == "" {
		node := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$")
		node.Env = append(os.Environ(), isNodeEnv+"=1")
		node.SysProcAttr = &syscall.SysProcAttr{AmbientCaps: []uintptr{unix.CAP_KILL}} // which also makes it inheritable
		if out, err := node.CombinedOutput(); err != nil {
			t.Errorf("%v\n%s", err, out)
		}
		return
	}

	f := newFixture(t)
	c := f.spec("awk '/^CapInh/ {print $2}' /proc/self/status; exec sleep 1000")
	c.Daemons[0].ProcAttr = ProcAttr{Dir: "/", Credential: &syscall.Credential{Uid: 65534, Gid: 65534}}
	g := f.startGuardian(c, startOptions{}, testLog(t))
	await(t, "the daemon's output", longTimeout, func() bool { return len(g.Lines("d0", 1)) == 1 })
	if got := g.Lines("d0", 1)[0]; got != "0000000000000000" {
		t.Errorf("the daemon's inheritable set is %s, want it empty", got)
	}

	g.Kill()
	awaitClosed(t, "down", g.Down(), longTimeout)
}
