// Package cgroup limits the memory and the CPU time of the processes that a test starts. It works with both versions of
// cgroups; see cgroups(7).
//
// Version 2 enables a controller only for the children of a cgroup that has no processes. A container's own cgroup has
// processes, so the container must see those of the host: docker run --privileged --cgroupns=host.
package cgroup

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cohortd/cohort/internal/testenv"
)

const root = "/sys/fs/cgroup"

// Group is a cgroup with a memory limit and without swap.
type Group struct {
	dir string
	v1  bool
}

// New creates a cgroup with a memory limit in bytes, and removes it when the test ends. Its processes must have exited by
// then, so call New before the function that starts them.
func New(t testing.TB, limit int64) Group {
	t.Helper()
	parent, v1 := memoryParent(t)
	dir, err := os.MkdirTemp(parent, "cohort-e2e-")
	if err != nil {
		testenv.SkipOrFail(t, fmt.Sprintf("cannot create a cgroup: %v", err))
	}
	t.Cleanup(func() { awaitRemoval(t, dir) })

	g := Group{dir: dir, v1: v1}
	g.SetLimit(t, limit)
	if v1 {
		write(t, dir+"/memory.swappiness", 0)
	} else {
		_ = os.WriteFile(dir+"/memory.swap.max", []byte("0"), 0) // absent without swap accounting
	}
	return g
}

// SetLimit changes the memory limit to the given bytes.
func (g Group) SetLimit(t testing.TB, limit int64) {
	t.Helper()
	file := "memory.max"
	if g.v1 {
		file = "memory.limit_in_bytes"
	}
	write(t, filepath.Join(g.dir, file), limit)
}

// memoryParent returns the nearest cgroup at or above that of the test whose children can have a memory limit.
func memoryParent(t testing.TB) (dir string, v1 bool) {
	t.Helper()
	membership, err := os.ReadFile("/proc/self/cgroup")
	if err != nil {
		t.Fatal(err)
	}

	for line := range strings.Lines(string(membership)) {
		line = strings.TrimSpace(line)
		if _, path, ok := strings.Cut(line, ":memory:"); ok {
			own := filepath.Join(root, "memory", path)
			if _, err := os.Stat(own); err != nil {
				return root + "/memory", true // a container mounts only its own cgroup
			}
			return own, true
		}

		if path, ok := strings.CutPrefix(line, "0::"); ok {
			dir = filepath.Join(root, path)
		}
	}

	for ; strings.HasPrefix(dir, root); dir = filepath.Dir(dir) {
		if enables(dir, "memory") {
			return dir, false
		}
	}
	testenv.SkipOrFail(t, "no cgroup enables the memory controller for its children; a container needs --cgroupns=host")
	return "", false
}

// enables reports whether the cgroup dir of version 2 enables a controller for its children.
func enables(dir, controller string) bool {
	controllers, _ := os.ReadFile(dir + "/cgroup.subtree_control") // absent outside version 2
	return slices.Contains(strings.Fields(string(controllers)), controller)
}

// Wrapper returns a command that joins the cgroup and then executes its arguments. The program therefore sees the limit
// from its start.
func (g Group) Wrapper() []string {
	return []string{"sh", "-c", `echo $$ >"$0" && exec "$@"`, g.dir + "/cgroup.procs"}
}

// OOMKills returns the number of the cgroup's processes that the kernel has killed for lack of memory.
func (g Group) OOMKills(t testing.TB) (kills int) {
	t.Helper()
	file := "memory.events"
	if g.v1 {
		file = "memory.oom_control"
	}

	events, err := os.ReadFile(filepath.Join(g.dir, file))
	if err != nil {
		t.Fatal(err)
	}

	_, count, _ := strings.Cut(string(events), "\noom_kill ")
	if _, err := fmt.Sscan(count, &kills); err != nil {
		t.Fatalf("%s has no oom_kill counter: %q", file, events)
	}
	return kills
}

// ExpectNoOOMKill stops the test if the kernel has killed a process of the cgroup for lack of memory.
func (g Group) ExpectNoOOMKill(t testing.TB) {
	t.Helper()
	if kills := g.OOMKills(t); kills > 0 {
		t.Fatalf("the kernel killed %d processes for lack of memory", kills)
	}
}

// ThrottleCPU limits the process pid, which is in the cgroup, to a percentage of one core until the test ends.
func (g Group) ThrottleCPU(t testing.TB, pid, percent int) {
	t.Helper()
	quota := percent * 1000 // microseconds of the default period

	if !g.v1 {
		// systemd enables the controller only where a unit needs it.
		if parent := filepath.Dir(g.dir); !enables(parent, "cpu") {
			testenv.SkipOrFail(t, "the cpu controller is not enabled in "+parent)
		}
		write(t, g.dir+"/cpu.max", quota)
		return
	}

	// In version 1, each controller has its own hierarchy.
	dir, err := os.MkdirTemp(root+"/cpu", "cohort-e2e-")
	if err != nil {
		testenv.SkipOrFail(t, fmt.Sprintf("cannot create a cgroup with a CPU limit: %v", err))
	}
	t.Cleanup(func() {
		_ = os.WriteFile(root+"/cpu/cgroup.procs", fmt.Append(nil, pid), 0) // fails if the process has exited
		Remove(dir)
	})
	write(t, dir+"/cpu.cfs_quota_us", quota)
	write(t, dir+"/cgroup.procs", pid)
}

// Remove removes the cgroup dir and its descendants, except those that still have processes.
func Remove(dir string) {
	below, _ := filepath.Glob(dir + "/*/cgroup.procs")
	for _, path := range below {
		Remove(filepath.Dir(path))
	}
	_ = os.Remove(dir)
}

// awaitRemoval removes the cgroup dir as soon as its processes have exited.
func awaitRemoval(t testing.TB, dir string) {
	t.Helper()
	const timeout = 2 * time.Minute
	for start := time.Now(); time.Since(start) < timeout; time.Sleep(5 * time.Millisecond) {
		Remove(dir)
		if _, err := os.Stat(dir); err != nil {
			return
		}
	}
	t.Errorf("the cgroup %s still has processes after %v", dir, timeout)
}

func write(t testing.TB, path string, value any) {
	t.Helper()
	if err := os.WriteFile(path, fmt.Append(nil, value), 0); err != nil {
		t.Fatal(err)
	}
}
