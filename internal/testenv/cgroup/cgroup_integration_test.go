//go:build integration

package cgroup

import (
	"os/exec"
	"testing"
	"time"
)

// TestVirtualMachine in e2e/deploy also runs these tests, on a machine that has only version 2.

func command(g Group, script string) *exec.Cmd {
	args := append(g.Wrapper(), "sh", "-c", script)
	return exec.Command(args[0], args[1:]...)
}

func TestGroupKillsOnlyProgramAboveMemoryLimit(t *testing.T) {
	g := New(t, 32<<20)
	t.Logf("created %s", g.dir)

	if out, err := command(g, "exec dd if=/dev/zero of=/dev/null count=1 bs=8M").CombinedOutput(); err != nil {
		t.Fatalf("a buffer of 8 MiB: %v: %s", err, out)
	}
	g.ExpectNoOOMKill(t)

	err := command(g, "exec dd if=/dev/zero of=/dev/null count=1 bs=64M").Run()
	if kills := g.OOMKills(t); err == nil || kills != 1 {
		t.Errorf("a buffer of 64 MiB: error %v and %d kills, want one kill", err, kills)
	}
}

func TestThrottledProgramGetsOnlyItsShareOfCPU(t *testing.T) {
	g := New(t, 32<<20)
	busy := command(g, "read line; while :; do :; done")
	input, err := busy.StdinPipe()
	if err == nil {
		err = busy.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	defer busy.Process.Kill()

	g.ThrottleCPU(t, busy.Process.Pid, 5)
	start := time.Now()
	input.Close()
	time.Sleep(2 * time.Second)
	busy.Process.Kill()
	busy.Wait()

	used := busy.ProcessState.UserTime() + busy.ProcessState.SystemTime()
	if elapsed := time.Since(start); used > elapsed/4 {
		t.Errorf("the program has used %v of CPU time in %v, want about 5 %%", used, elapsed)
	}
}
