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

// A command's background processes are reaped after they exit, even in their own session. Children started through
// package os keep their exit code for Wait, however late it is called. The test runs in a subprocess, because other
// tests leave detached guardians that it would reap.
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
