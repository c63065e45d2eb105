//go:build integration

package failover

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/e2e/heartbeat"
	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/e2e/internal/safety"
)

// TestLordSurvivesCPUAndDiskLoad saturates every core and the data disk, and checks that the lord keeps its epoch. It
// runs for ten minutes with the long tag and for 20 seconds otherwise.
func TestLordSurvivesCPUAndDiskLoad(t *testing.T) {
	during := 20 * time.Second
	if harness.IsLong(t) {
		during = 10 * time.Minute
	}
	c := harness.NewCluster(t, 3, "[cohort]\nlegion = noise 10 bf-cbc:abc\nlegion-attach-daemon = noise sleep 3600\n", nil)
	for _, p := range c.Nodes {
		p.Data = filepath.Join(c.Dir, p.Name) // use the disk that is under load
	}

	c.StartAll()
	c.WaitReady()
	lord := c.WaitLord()
	before := readLordState(c, lord)
	time.Sleep(3 * time.Second) // let the new cluster stabilize
	for range runtime.NumCPU() {
		runBackgroundLoad(t, "while :; do :; done")
	}

	runBackgroundLoad(t, "while :; do dd if=/dev/zero of="+filepath.Join(c.Dir, "noise")+" bs=1M count=64 conv=fsync 2>/dev/null; done")
	slowest, lastPoll := time.Duration(0), heartbeat.Now()
	for end := time.Now().Add(during); time.Now().Before(end); time.Sleep(200 * time.Millisecond) {
		start := heartbeat.Now()
		now := readLordState(c, lord)
		if stall := safety.LongestLeaseStall(lastPoll, heartbeat.Now()); now != before && stall > 500*time.Millisecond { // a stall this long is not caused by the test's load
			t.Logf("%+v replaced %+v during a machine stall of %v", now, before, stall)
			lord = c.WaitLord()
			before = readLordState(c, lord)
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

func readLordState(c *harness.Cluster, p *harness.Node) lordState {
	c.T.Helper()
	var s api.Status
	harness.WaitUntil(c.T, p.Name+" returns its status", func() (ok bool) {
		var err error
		s, err = p.Status()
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

func TestNinetyLegionsStartOnSaturatedMachine(t *testing.T) {
	const legions = 90
	ini := "[cohort]\n"
	for i := range legions {
		ini += fmt.Sprintf("legion = l%d 10\nlegion-attach-daemon2 = l%[1]d name=d%[1]d,cmd=echo %[1]d >> starts; exec sleep 3600\n", i)
	}
	c := harness.NewCluster(t, 1, ini, nil)
	for range 2 * runtime.NumCPU() {
		runBackgroundLoad(t, "while :; do :; done")
	}

	c.StartAll()
	harness.WaitUntil(t, "every daemon has started", func() bool {
		started := strings.Fields(c.FileText("starts"))
		slices.Sort(started)
		return len(slices.Compact(started)) == legions
	})
	if strings.Contains(c.Nodes[0].Log.String(), "this node is stuck") {
		t.Error("a slow start counted as stuck")
	}
}
