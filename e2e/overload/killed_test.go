//go:build integration

package overload

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"sync"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/internal/testenv/cgroup"
)

// occupyMemory charges memory to the cgroup until the test ends. The kernel can neither reclaim it nor free it by killing a process.
func occupyMemory(t *testing.T, c cgroup.Group, bytes int64) {
	t.Helper()
	fd, err := unix.MemfdCreate("occupied", unix.MFD_CLOEXEC)
	if err != nil {
		t.Fatal(err)
	}
	file := os.NewFile(uintptr(fd), "occupied")
	t.Cleanup(func() { file.Close() })

	args := append(c.Wrapper(), "head", "-c", fmt.Sprint(bytes), "/dev/zero")
	fill := exec.Command(args[0], args[1:]...)
	fill.Stdout = file
	if err := fill.Run(); err != nil {
		t.Fatal(err)
	}
}

func TestFloodThatKillsLordCausesNoSecondCopy(t *testing.T) {
	c := startFloodCluster(t, "", "")
	lord := c.Nodes[0]
	defer c.WatchEpochOverlap()()

	// The lord shares its memory with programs that it does not account for. The OOM killer must choose the node, because the
	// dangerous case is that the daemon outlives it.
	occupyMemory(t, c.cgroups[0], floodedNodeMemory*3/4)
	harness.WriteFile(t, fmt.Sprintf("/proc/%d/oom_score_adj", lord.Cmd.Process.Pid), "1000")
	c.cgroups[0].ExpectNoOOMKill(t)

	var flooding sync.WaitGroup
	defer flooding.Wait()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	unfinished := flood{clients: 5000, send: sendAndHold("GET / HTTP/1.1\r\nHost: a\r\nCookie: " + strings.Repeat("c", 30_000))}
	flooding.Go(func() { unfinished.run(ctx, c.listeners[0]["http-socket"], 2000) })

	harness.WaitUntil(t, "the flood has ended the lord", func() bool { return !lord.Running() })
	cancel()
	if c.cgroups[0].OOMKills(t) == 0 {
		t.Fatalf("the lord was not killed for lack of memory: %v", lord.Cmd.ProcessState)
	}

	harness.WaitUntil(t, "only a successor runs the daemon", func() bool {
		daemons := c.Daemons()
		return len(daemons) == 1 && daemons[0].Node != lord.Name
	})
}
