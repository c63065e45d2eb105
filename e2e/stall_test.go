//go:build integration

package e2e

import (
	"context"
	"encoding/json"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cohortd/cohort/api"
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

	c := newTestCluster(t, 3, "[cohort]\n", nil)
	for i, p := range c.nodes {
		p.data = filepath.Join(disks[i], "data")
	}
	c.startHealthy()
	victim := c.leader("cache")
	thaw := victim.freezeDisk()
	defer thaw()

	frozen := time.Now()
	if out, code := c.cohort("reload", "--data", victim.data); code == 0 || !strings.Contains(out, "the disk is stalled") {
		t.Errorf("reload on a frozen disk exited with %d, want a refusal:\n%s", code, out)
	}
	c.wantStallReported(victim, frozen)
	c.wantOnlyUnready(victim)
	thaw()
	c.awaitHealthy()
}

func TestStatusReportsNetworkFaults(t *testing.T) {
	t.Parallel()
	for name, x := range map[string]struct {
		fault  linkFault
		leader bool
	}{
		"TCP blocked at the leader":    {linkFault{noTCP: true}, true},
		"MTU black hole at a follower": {linkFault{mtu: 1200}, false},
		"MTU black hole at the leader": {linkFault{mtu: 1200}, true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			network := newVirtualNetwork(t, 3)
			c := newTestCluster(t, 3, "[cohort]\ncache2 = name=c,items=10\n", nil)
			for i, p := range c.nodes {
				p.port, p.gossip, p.http = network.ports[i], network.ports[i].addr.String()+":7400", ""
			}

			c.startHealthy()
			leaders := []*nodeProcess{c.leader("cache"), c.leader("control")}
			i := slices.IndexFunc(c.nodes, func(p *nodeProcess) bool { return !slices.Contains(leaders, p) })
			if x.leader {
				i = slices.Index(c.nodes, leaders[0])
			}

			network.setFault(x.fault, []int{i}, allIndexes)
			network.setFault(x.fault, allIndexes, []int{i})
			c.wantStallReported(c.nodes[i], time.Now())
			waitUntil(t, "the other nodes commit a large entry", func() bool {
				_, err := c.nodes[(i+1)%3].cache(api.CacheRequest{Verb: "update", Cache: "c", Key: "k", Value: make([]byte, 4096)})
				return err == nil
			})
			c.wantOnlyUnready(c.nodes[i])
			network.setFault(linkFault{}, allIndexes, allIndexes)
			c.awaitHealthy()
		})
	}
}

// wantStallReported checks that the other nodes name victim in time.
func (c *testCluster) wantStallReported(victim *nodeProcess, since time.Time) {
	t := c.t
	t.Helper()
	for _, p := range c.except(victim) {
		for ; ; time.Sleep(250 * time.Millisecond) {
			late := time.Since(since) > stallDetectionLimit
			out, code := c.cohort("status", "--json", "--data", p.data)
			var s api.Status
			_ = json.NewDecoder(strings.NewReader(out)).Decode(&s) // the output is shown on failure
			n, _ := s.Health.Node(victim.name)
			if code == 5 && n.State != api.NodeOK && slices.ContainsFunc(s.Health.Problems, func(p api.Problem) bool { return p.Node == victim.name }) {
				t.Logf("%s after %v: %+v", p.name, time.Since(since), s.Health.Problems)
				break
			}

			if late {
				t.Fatalf("status on %s exited with %d, want 5 and a problem of %s within %v: %+v", p.name, code, victim.name, stallDetectionLimit, s.Health)
			}
		}
	}
}

func (c *testCluster) except(not *nodeProcess) []*nodeProcess {
	return slices.DeleteFunc(slices.Clone(c.nodes), func(p *nodeProcess) bool { return p == not })
}

// wantOnlyUnready checks that victim becomes unready, and that the other nodes are ready and refuse to drain.
func (c *testCluster) wantOnlyUnready(victim *nodeProcess) {
	t := c.t
	t.Helper()
	waitUntil(t, victim.name+" is not ready", func() bool { return victim.readyz() == http.StatusServiceUnavailable })
	for _, p := range c.except(victim) {
		if got := p.readyz(); got != http.StatusOK {
			t.Errorf("/readyz of %s = %d, want 200", p.name, got)
		}
		if out, code := c.cohort("drain", "--data", p.data); code == 0 || !strings.Contains(out, "--force") {
			t.Errorf("drain of %s exited with %d, want a refusal:\n%s", p.name, code, out)
		}
	}
}

func (c *testCluster) startHealthy() {
	c.t.Helper()
	c.startAll()
	c.awaitReady()
	c.awaitHealthy()
}

// awaitHealthy waits until all three nodes are ready and report that one of them may fail.
func (c *testCluster) awaitHealthy() {
	c.t.Helper()
	for _, p := range c.nodes {
		waitUntil(c.t, p.name+" reports a healthy cluster", func() bool {
			time.Sleep(100 * time.Millisecond)
			s, err := p.status()
			return err == nil && s.Health.State == api.Healthy && s.Health.FailureTolerance == 1 && p.readyz() == http.StatusOK
		})
	}
}

// readyz returns the status code of /readyz on the admin socket, or 0 if there is no response.
func (p *nodeProcess) readyz() int {
	client := http.Client{Timeout: 5 * time.Second, Transport: &http.Transport{
		DisableKeepAlives: true,
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "unix", filepath.Join(p.data, api.SocketName))
		},
	}}
	resp, err := client.Get("http://node/readyz")
	if err != nil {
		return 0
	}
	resp.Body.Close()
	return resp.StatusCode
}

// freezeDisk blocks all writes to the data directory, whose parent must come from mountLoopDisk, until thaw is called.
func (p *nodeProcess) freezeDisk() (thaw func()) {
	p.cluster.t.Helper()
	disk := filepath.Dir(p.data)
	if out, err := exec.Command("fsfreeze", "--freeze", disk).CombinedOutput(); err != nil {
		p.cluster.t.Fatalf("fsfreeze: %v: %s", err, out)
	}
	return func() { _ = exec.Command("fsfreeze", "--unfreeze", disk).Run() } // fails if already thawed
}

// mountLoopDisk mounts a new ext4 file system, which can be frozen without affecting anything else, and returns its path.
func mountLoopDisk(t *testing.T) string {
	t.Helper()
	testenv.RequireProgram(t, "fsfreeze")
	return mountExt4(t, memoryDir(t), "64M")
}

// mountExt4 mounts a new file system of the given size, whose image is in dir, until the test ends.
func mountExt4(t *testing.T, dir, size string) string {
	t.Helper()
	mkfs := testenv.RequireProgram(t, "mkfs.ext4")
	image, mount := filepath.Join(dir, "image"), filepath.Join(dir, "disk")
	if err := os.Mkdir(mount, 0o700); err != nil {
		t.Fatal(err)
	}
	if out, err := exec.Command(mkfs, "-q", image, size).CombinedOutput(); err != nil {
		t.Fatalf("mkfs.ext4: %v: %s", err, out)
	}

	if out, err := exec.Command("mount", "-o", "loop", image, mount).CombinedOutput(); err != nil {
		testenv.SkipOrFail(t, "cannot mount a loop device: "+string(out))
	}
	t.Cleanup(func() {
		if out, err := exec.Command("umount", "--lazy", mount).CombinedOutput(); err != nil {
			t.Errorf("umount: %v: %s", err, out)
		}
	})
	return mount
}
