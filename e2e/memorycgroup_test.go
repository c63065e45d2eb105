//go:build integration

package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cohortd/cohort/internal/testenv"
)

// memoryCgroup is a cgroup of version 1 or 2 with a memory limit and without swap.
type memoryCgroup struct {
	dir    string
	events string // the file that has the oom_kill counter
}

// newMemoryCgroup creates a cgroup with a limit in bytes. Call it before newTestCluster, so that the processes are
// killed before the cgroup is removed.
func newMemoryCgroup(t *testing.T, limit int64) memoryCgroup {
	t.Helper()
	parent, v1 := memoryCgroupParent(t)
	dir, err := os.MkdirTemp(parent, "cohort-e2e-")
	if err != nil {
		testenv.SkipOrFail(t, fmt.Sprintf("cannot create a cgroup: %v", err))
	}
	t.Cleanup(func() {
		waitUntil(t, "the cgroup is removed", func() bool {
			removeCgroup(dir)
			_, err := os.Stat(dir)
			return err != nil
		})
	})

	if v1 {
		writeFile(t, dir+"/memory.limit_in_bytes", fmt.Sprint(limit))
		writeFile(t, dir+"/memory.swappiness", "0")
		return memoryCgroup{dir: dir, events: dir + "/memory.oom_control"}
	}

	writeFile(t, dir+"/memory.max", fmt.Sprint(limit))
	_ = os.WriteFile(dir+"/memory.swap.max", []byte("0"), 0) // absent without swap accounting
	return memoryCgroup{dir: dir, events: dir + "/memory.events"}
}

// memoryCgroupParent returns the nearest cgroup at or above that of the test whose children can have a memory limit.
func memoryCgroupParent(t *testing.T) (dir string, v1 bool) {
	t.Helper()
	const root = "/sys/fs/cgroup"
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
		controllers, _ := os.ReadFile(dir + "/cgroup.subtree_control")
		if strings.Contains(string(controllers), "memory") {
			return dir, false
		}
	}
	testenv.SkipOrFail(t, "no cgroup enables the memory controller for its children")
	return "", false
}

// wrapper returns a command that joins the cgroup and then executes its arguments. The program therefore sees the limit
// from its start.
func (c memoryCgroup) wrapper() []string {
	return []string{"sh", "-c", `echo $$ >"$0" && exec "$@"`, c.dir + "/cgroup.procs"}
}

func (c memoryCgroup) expectNoOOMKill(t *testing.T) {
	t.Helper()
	events, err := os.ReadFile(c.events)
	if err != nil {
		t.Fatal(err)
	}
	if !strings.Contains(string(events), "\noom_kill 0\n") {
		t.Fatalf("the kernel killed a process for lack of memory: %q", events)
	}
}

// peakResidentMiB returns the peak resident memory of a running process.
func peakResidentMiB(t *testing.T, pid int) int {
	t.Helper()
	status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))

	var kiB int
	if _, err := fmt.Sscan(procStatusField(status, "VmHWM"), &kiB); err != nil {
		t.Fatalf("read the peak memory of process %d, which may have exited: %v", pid, err)
	}
	return kiB >> 10
}
