//go:build integration

package daemons

import (
	"errors"
	"os"
	"os/exec"
	"slices"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/daemons/internal/proc"
)

// What a command leaves in the background is reaped when it has ended, also in a session of its own. What this process has
// started itself keeps its exit code for whoever waits for it, however late. The test has a process of its own: others in this
// one leave guardians without a handle.
func TestReapOrphansSkipsChildrenStartedByOS(t *testing.T) {
	const inside = "COHORT_TEST_ORPHANS"
	if os.Getenv(inside) == "" {
		cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^TestReapOrphansSkipsChildrenStartedByOS$", "-test.timeout=1m")
		cmd.Env = append(os.Environ(), inside+"=1")
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Errorf("%v: %s", err, out)
		}
		return
	}
	if err := unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0); err != nil {
		t.Fatal(err)
	}
	var own []*exec.Cmd
	var pids []int
	for _, how := range []*syscall.SysProcAttr{nil, {Setpgid: true}, {Setsid: true}} {
		cmd := exec.Command("sh", "-c", "exit 7")
		cmd.SysProcAttr = how
		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}
		own, pids = append(own, cmd), append(pids, cmd.Process.Pid)
	}
	script := exec.Command("sh", "-c", "sleep 0.3 & setsid sleep 0.3 &")
	script.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	if err := script.Run(); err != nil {
		t.Fatal(err)
	}
	if n := len(proc.Children(os.Getpid())); n != len(own)+2 {
		t.Errorf("%d children, want %d and two orphans", n, len(own))
	}
	const every = 20 * time.Millisecond
	defer reapOrphansEvery(t.Context(), every)()
	await(t, "orphans reaped", longTimeout, func() bool {
		return !slices.ContainsFunc(proc.Children(os.Getpid()), func(pid int) bool { return !slices.Contains(pids, pid) })
	})
	time.Sleep(10 * every)
	for _, cmd := range own {
		var exit *exec.ExitError
		if err := cmd.Wait(); !errors.As(err, &exit) || exit.ExitCode() != 7 {
			t.Errorf("Wait for a child with %+v = %v, want exit status 7", cmd.SysProcAttr, err)
		}
	}
}
