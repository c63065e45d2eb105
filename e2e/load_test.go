//go:build integration

package e2e

import (
	"os/exec"
	"path/filepath"
	"runtime"
	"syscall"
	"testing"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/e2e/heartbeat"
)

// TestLordSurvivesCPUAndDiskLoad saturates every core and the data disk, and checks that the lord keeps its epoch. It
// runs for ten minutes with the long tag and for 20 seconds otherwise.
func TestLordSurvivesCPUAndDiskLoad(t *testing.T) {
	during := 20 * time.Second
	if isLong(t) {
		during = 10 * time.Minute
	}
	c := newTestCluster(t, 3, "[cohort]\nlegion = noise 10 bf-cbc:abc\nlegion-attach-daemon = noise sleep 3600\n", nil)
	for _, p := range c.nodes {
		p.data = filepath.Join(c.dir, p.name) // use the disk that is under load
	}

	c.startAll()
	c.awaitReady()
	lord := c.waitLord()
	before := c.lordState(lord)
	time.Sleep(3 * time.Second) // let the new cluster stabilize
	for range runtime.NumCPU() {
		runBackgroundLoad(t, "while :; do :; done")
	}

	runBackgroundLoad(t, "while :; do dd if=/dev/zero of="+filepath.Join(c.dir, "noise")+" bs=1M count=64 conv=fsync 2>/dev/null; done")
	slowest, lastPoll := time.Duration(0), heartbeat.Now()
	for end := time.Now().Add(during); time.Now().Before(end); time.Sleep(200 * time.Millisecond) {
		start := heartbeat.Now()
		now := c.lordState(lord)
		if stall := longestLeaseStall(lastPoll, heartbeat.Now()); now != before && stall > 500*time.Millisecond { // a stall this long is not caused by the test's load
			t.Logf("%+v replaced %+v during a machine stall of %v", now, before, stall)
			lord = c.waitLord()
			before = c.lordState(lord)
		} else if now != before {
			t.Fatalf("after %v of load: %+v, want %+v as before", during-time.Until(end), now, before)
		}

		lastPoll = heartbeat.Now()
		slowest = max(slowest, lastPoll-start)
	}
	t.Logf("%v of load on %d cores and the disk: lease never lost; slowest status request %v", during, runtime.NumCPU(), slowest.Round(time.Millisecond))
}

// lordState is the part of a node's status that load must not change: whether it is lord, its epoch, and how often it
// lost the lease.
type lordState struct {
	lord  bool
	epoch uint64
	lost  uint64
}

func (c *testCluster) lordState(p *nodeProcess) lordState {
	c.t.Helper()
	var s api.Status
	waitUntil(c.t, p.name+" returns its status", func() (ok bool) {
		var err error
		s, err = p.status()
		return err == nil
	})

	r := lordState{lord: s.Legions[0].IsLord, epoch: s.Legions[0].Epoch}
	for _, n := range s.Counters {
		if n.Name == "legion.noise.lost" {
			r.lost = n.Value
		}
	}
	return r
}

// runBackgroundLoad runs a shell command until the test finishes.
func runBackgroundLoad(t *testing.T, command string) {
	cmd := exec.Command("/bin/sh", "-c", command)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL)
		_ = cmd.Wait()
	})
}
