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

// TestNoise loads every core and the disk of the nodes' data, and nothing may come of it: the lord rules on, with
// the epoch it had. Ten minutes in `make e2e`, a taste of it otherwise.
func TestNoise(t *testing.T) {
	during := 20 * time.Second
	if long {
		during = 10 * time.Minute
	}
	c := newCrew(t, 3, "[cohort]\nlegion = noise 10 bf-cbc:abc\nlegion-attach-daemon = noise sleep 3600\n", nil)
	for _, p := range c.nodes {
		p.data = filepath.Join(c.dir, p.name) // on the disk, which is a part of the noise
	}
	c.startAll()
	c.ready()
	lord := c.waitLord()
	before := c.reign(lord)
	time.Sleep(3 * time.Second) // what a new cluster still has to settle
	for range runtime.NumCPU() {
		noise(t, "while :; do :; done")
	}
	noise(t, "while :; do dd if=/dev/zero of="+filepath.Join(c.dir, "noise")+" bs=1M count=64 conv=fsync 2>/dev/null; done")
	slowest, looked := time.Duration(0), heartbeat.Now()
	for end := time.Now().Add(during); time.Now().Before(end); time.Sleep(200 * time.Millisecond) {
		began := heartbeat.Now()
		now := c.reign(lord)
		if stall := stalledLord(looked, heartbeat.Now()); now != before && stall > 500*time.Millisecond { // that is not our noise
			t.Logf("%+v followed %+v while the machine stood still for %v", now, before, stall)
			lord = c.waitLord()
			before = c.reign(lord)
		} else if now != before {
			t.Fatalf("after %v of noise: %+v, want %+v as before", during-time.Until(end), now, before)
		}
		looked = heartbeat.Now()
		slowest = max(slowest, looked-began)
	}
	t.Logf("%v of noise on %d cores and the disk: no lordship lost; slowest answer to status %v", during, runtime.NumCPU(), slowest.Round(time.Millisecond))
}

// reign is what must not change: who rules, in which epoch, and how often lordship was lost on this node.
type reign struct {
	lord  bool
	epoch uint64
	lost  uint64
}

func (c *crew) reign(p *proc) reign {
	c.t.Helper()
	var s api.Status
	until(c.t, p.name+" tells its status", func() (ok bool) {
		var err error
		s, err = p.status()
		return err == nil
	})
	r := reign{lord: s.Legions[0].IsLord, epoch: s.Legions[0].Epoch}
	for _, n := range s.Counters {
		if n.Name == "legion.noise.lost" {
			r.lost = n.Value
		}
	}
	return r
}

// noise runs a shell command until the test is over.
func noise(t *testing.T, command string) {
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
