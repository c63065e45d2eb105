//go:build integration

package failover

import (
	"fmt"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/internal/testenv/volume"
)

func TestRequiredCheckFailsWhileItsVolumeHangs(t *testing.T) {
	t.Parallel()
	v := volume.Mount(t, volume.Unkillable)
	defer v.Resume()
	c := harness.NewCluster(t, 1, fmt.Sprintf(`[cohort]
legion = web 100
legion-check = web required=yes,interval=5s,fall=2 cmd:mountpoint -q %s
legion-attach-daemon = web touch %[1]s/started; exec sleep 1000
`, v.Dir), nil)
	c.StartHealthy()
	n := c.WaitLord()
	harness.WaitUntil(t, "the daemon has finished its write to the volume", func() bool {
		return harness.Exists(v.Backing+"/started") && countProcesses(c, "sleep") == 1 // a stuck touch would delay the stop
	})

	v.Hang()
	n.WaitAdminOutput("legion", `no lord: .*required legion-check 1 \(mountpoint\) failed: .*hung file system`)
	harness.WaitUntil(t, "the daemon has stopped", func() bool { return countProcesses(c, "sleep") == 0 })

	if err := syscall.Unmount(v.Dir, syscall.MNT_DETACH); err != nil {
		t.Fatal(err)
	}
	time.Sleep(11 * time.Second) // two intervals
	if got := countProcesses(c, "mountpoint"); got != 1 {
		t.Errorf("%d probes are running, want 1: %v", got, c.Processes())
	}

	if _, out, code := n.Upgrade(harness.Binary); code != 0 {
		t.Errorf("upgrade exited with %d: %s", code, out)
	}
	n.WaitAdminOutput("legion", `no lord: .*required legion-check 1 \(mountpoint\) failed: exit status 32`)
	if files, _ := os.ReadDir(v.Dir); len(files) > 0 {
		t.Errorf("the daemon has run without its volume; the bare directory has %v", files)
	}
	n.Stop()
}

func TestStuckProbesDelayNeitherReloadNorStop(t *testing.T) {
	t.Parallel()
	v := volume.Mount(t, volume.Unkillable)
	defer v.Resume()
	ini := fmt.Sprintf(`[cohort]
legion = web 100
legion-check = web interval=500ms,timeout=500ms cmd:mountpoint -q %s
attach-daemon2 = cmd=sleep 1000,health=cmd:mountpoint -q %[1]s
`, v.Dir)
	c := harness.NewCluster(t, 1, ini, nil)
	c.StartHealthy()
	n := c.Nodes[0]

	v.Hang()
	harness.WaitUntil(t, "both probes are stuck", func() bool { return countProcesses(c, "mountpoint") == 2 })
	n.ReloadWith(ini+"attach-daemon = sleep 1001\n", "exec")

	harness.WaitUntil(t, "the daemon's check fails", func() bool { return strings.Contains(n.Log.String(), "restarting unhealthy daemon") })
	n.Stop()
}

// countProcesses returns the number of processes of a program. A process that has been killed but cannot exit keeps its command line.
func countProcesses(c *harness.Cluster, program string) (count int) {
	for _, p := range c.Processes() {
		if strings.HasPrefix(p.Command, program) {
			count++
		}
	}
	return count
}
