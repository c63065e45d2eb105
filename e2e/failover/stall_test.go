//go:build integration

package failover

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/e2e/internal/reaper"
	"github.com/cohortd/cohort/e2e/internal/vnet"
	"github.com/cohortd/cohort/internal/testenv"
)

// stallDetectionLimit is the documented time within which `cohort status` reports a fault.
const stallDetectionLimit = 15 * time.Second

// The clusters of these tests are idle until the fault has been reported, so only the nodes' own probes can reveal a fault.

func TestStatusReportsFrozenDisk(t *testing.T) {
	t.Parallel()
	var disks []string
	for range 3 {
		disks = append(disks, mountLoopDisk(t))
	}

	c := harness.NewCluster(t, 3, "[cohort]\n", nil)
	for i, p := range c.Nodes {
		p.Data = filepath.Join(disks[i], "data")
	}
	c.StartHealthy()
	victim := c.Leader("cache")
	thaw := freezeDisk(victim)
	defer thaw()

	frozen := time.Now()
	if out, code := c.Cohort("reload", "--data", victim.Data); code == 0 || !strings.Contains(out, "the disk is stalled") {
		t.Errorf("reload on a frozen disk exited with %d, want a refusal:\n%s", code, out)
	}
	wantStallReported(c, victim, frozen)
	wantOnlyUnready(c, victim)
	thaw()
	c.WaitHealthy()
}

// largeReports makes the health reports of all nodes exceed one packet. If only those of the leader were lost, the leadership
// would move to a node that still reaches the victim, and the fault would clear until that leader has timed the stall.
const largeReports = "legion = a 1\nlegion = b 1\nlegion = c 1\nlegion = d 1\n"

func TestStatusReportsNetworkFaults(t *testing.T) {
	t.Parallel()
	for name, x := range map[string]struct {
		fault  vnet.LinkFault
		leader bool
	}{
		"TCP blocked at the leader":    {vnet.LinkFault{NoTCP: true}, true},
		"MTU black hole at a follower": {vnet.LinkFault{MTU: 1200}, false},
		"MTU black hole at the leader": {vnet.LinkFault{MTU: 1200}, true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			network := vnet.New(t, 3)
			ini := "[cohort]\ncache2 = name=c,items=10\n"
			if x.fault.MTU > 0 {
				ini += largeReports
			}

			c := harness.NewCluster(t, 3, ini, nil)
			for i, p := range c.Nodes {
				p.Namespace, p.Gossip, p.HTTP = network.Ports[i], network.Ports[i].Addr.String()+":7400", ""
			}

			c.StartHealthy()
			leaders := []*harness.Node{c.Leader("cache"), c.Leader("control")}
			i := slices.IndexFunc(c.Nodes, func(p *harness.Node) bool { return !slices.Contains(leaders, p) })
			if x.leader {
				i = slices.Index(c.Nodes, leaders[0])
			}

			network.SetFault(x.fault, []int{i}, allIndexes)
			network.SetFault(x.fault, allIndexes, []int{i})
			wantStallReported(c, c.Nodes[i], time.Now())
			harness.WaitUntil(t, "the other nodes commit a large entry", func() bool {
				_, err := c.Nodes[(i+1)%3].Cache(api.CacheRequest{Verb: "update", Cache: "c", Key: "k", Value: make([]byte, 4096)})
				return err == nil
			})
			wantOnlyUnready(c, c.Nodes[i])
			network.SetFault(vnet.LinkFault{}, allIndexes, allIndexes)
			c.WaitHealthy()
		})
	}
}

// wantStallReported checks that the other nodes name victim in time.
func wantStallReported(c *harness.Cluster, victim *harness.Node, since time.Time) {
	t := c.T
	t.Helper()
	for _, p := range c.Except(victim) {
		for ; ; time.Sleep(250 * time.Millisecond) {
			late := time.Since(since) > stallDetectionLimit
			out, code := c.Cohort("status", "--json", "--data", p.Data)
			var s api.Status
			_ = json.NewDecoder(strings.NewReader(out)).Decode(&s) // the output is shown on failure
			n, _ := s.Health.Node(victim.Name)
			if code == 5 && n.State != api.NodeOK && slices.ContainsFunc(s.Health.Problems, func(p api.Problem) bool { return p.Node == victim.Name }) {
				t.Logf("%s after %v: %+v", p.Name, time.Since(since), s.Health.Problems)
				break
			}

			if late {
				t.Fatalf("status on %s exited with %d, want 5 and a problem of %s within %v: %+v", p.Name, code, victim.Name, stallDetectionLimit, s.Health)
			}
		}
	}
}

// wantOnlyUnready checks that victim becomes unready, and that the other nodes are ready and refuse to drain.
func wantOnlyUnready(c *harness.Cluster, victim *harness.Node) {
	t := c.T
	t.Helper()
	harness.WaitUntil(t, victim.Name+" is not ready", func() bool { return victim.Readyz() == http.StatusServiceUnavailable })
	for _, p := range c.Except(victim) {
		if got := p.Readyz(); got != http.StatusOK {
			t.Errorf("/readyz of %s = %d, want 200", p.Name, got)
		}
		if out, code := c.Cohort("drain", "--data", p.Data); code == 0 || !strings.Contains(out, "--force") {
			t.Errorf("drain of %s exited with %d, want a refusal:\n%s", p.Name, code, out)
		}
	}
}

// freezeDisk blocks all writes to the data directory, whose parent must come from mountLoopDisk, until thaw is called.
func freezeDisk(p *harness.Node) (thaw func()) {
	p.Cluster.T.Helper()
	disk := filepath.Dir(p.Data)
	reaper.OnAbort(p.Cluster.T, fmt.Sprintf("fsfreeze --unfreeze %q", disk))
	if out, err := exec.Command("fsfreeze", "--freeze", disk).CombinedOutput(); err != nil {
		p.Cluster.T.Fatalf("fsfreeze: %v: %s", err, out)
	}
	return func() { _ = exec.Command("fsfreeze", "--unfreeze", disk).Run() } // fails if already thawed
}

// mountLoopDisk mounts a new ext4 file system, which can be frozen without affecting anything else, and returns its path.
func mountLoopDisk(t *testing.T) string {
	t.Helper()
	testenv.RequireProgram(t, "fsfreeze")
	return harness.MountExt4(t, harness.MemoryDir(t), "64M")
}
