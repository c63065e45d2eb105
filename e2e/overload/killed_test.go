//go:build integration

package overload

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"

	"github.com/cohortd/cohort/e2e/internal/harness"
)

func TestFloodThatKillsLordCausesNoSecondCopy(t *testing.T) {
	c := startFloodCluster(t, "", "")
	lord := c.Nodes[0]
	defer c.WatchEpochOverlap()()

	// A node reads its limit only at the start, so the lord now has less memory than it assumes. The OOM killer must choose the
	// node, because the dangerous case is that the daemon outlives it.
	c.cgroups[0].SetLimit(t, floodedNodeMemory/4)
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
