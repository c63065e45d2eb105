//go:build integration

package overload

import (
	"bytes"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/e2e/internal/vnet"
	"github.com/cohortd/cohort/internal/testenv"
)

// newBridge returns a network namespace with a bridge, to which attach connects further ones.
func (v *smallVoters) newBridge() *vnet.Host {
	bridge := vnet.NewHost(v.T)
	bridge.IP("link set lo up\nlink add name br0 address 02:00:00:00:00:01 type bridge\nlink set br0 up\naddr add 10.79.0.100/24 dev br0")
	for i, p := range v.gateways {
		p.Namespace = bridge
		p.Gossip = fmt.Sprintf("10.79.0.100:%d", 7402+i)
	}
	return bridge
}

// attach gives a node its own network namespace, which the interface portN of the bridge leads to.
func attach(bridge *vnet.Host, p *harness.Node, n int) *vnet.Host {
	h := vnet.NewHost(p.Cluster.T)
	h.Addr = netip.AddrFrom4([4]byte{10, 79, 0, byte(n + 1)})
	bridge.IP("link add name port%d type veth peer name eth0 netns /proc/%d/fd/%d\nlink set port%[1]d master br0 up", n, os.Getpid(), h.NS)
	h.IP("link set lo up\nlink set eth0 up\naddr add %s/24 dev eth0", h.Addr)

	p.Namespace = h
	p.Gossip = h.Addr.String() + ":7400"
	return h
}

// limitRate limits what an interface of h sends, to a rate and a burst in the notation of tc.
func limitRate(t *testing.T, h *vnet.Host, device, rate, burst string) {
	t.Helper()
	shape := exec.Command(testenv.RequireProgram(t, "tc"), "qdisc", "add", "dev", device, "root", "tbf", "rate", rate, "burst", burst, "latency", "50ms")
	if err := h.Inside(shape.Run); err != nil {
		testenv.SkipOrFail(t, "add a token bucket filter: "+err.Error())
	}
}

// limitBandwidth gives each voter a network namespace from which it can send 200 Mbit/s. The gateways share another one.
func (v *smallVoters) limitBandwidth() {
	v.T.Helper()
	bridge := v.newBridge()
	for i, p := range v.Nodes {
		limitRate(v.T, attach(bridge, p, i), "eth0", "200mbit", "256k")
	}
}

// anonymousMiB returns the resident memory of a process without the page cache, or 0 if it has exited.
func anonymousMiB(p *harness.Node) int {
	status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", p.Cmd.Process.Pid))
	var kiB int
	_, _ = fmt.Sscan(harness.ProcStatusField(status, "RssAnon"), &kiB)
	return kiB >> 10
}

// sampleMemory samples the voters until stop is called, which returns the largest result of anonymousMiB.
func (v *smallVoters) sampleMemory() (stop func() int) {
	result := make(chan int)
	go func() {
		for peak := 0; ; {
			for _, p := range v.Nodes {
				peak = max(peak, anonymousMiB(p))
			}
			select {
			case result <- peak:
				return
			case <-time.After(10 * time.Millisecond):
			}
		}
	}()
	return sync.OnceValue(func() int { return <-result })
}

func TestGatewaysThatStartAtOnceSpareTheVoters(t *testing.T) {
	const cacheConfig = "cache2 = name=pages,items=4000,blocksize=1000000\n"
	for _, tc := range []struct {
		name          string
		gateways      int
		writes, keys  int
		size          int
		snapshot      bool
		wantAtMostMiB int
	}{
		// The writes stay just below the budget of the log. Beyond it, the gateways would get a snapshot.
		{name: "14 gateways", gateways: 14, writes: 135, keys: 10, size: 240_000, wantAtMostMiB: 150},
		{name: "28 gateways", gateways: 28, writes: 135, keys: 10, size: 240_000, wantAtMostMiB: 200},
		{name: "largest entries", gateways: 6, writes: 33, keys: 10, size: 1_000_000, wantAtMostMiB: 200},
		{name: "snapshot", gateways: 14, writes: 2400, keys: 2400, size: 15_000, snapshot: true, wantAtMostMiB: 150},
	} {
		t.Run(tc.name, func(t *testing.T) {
			v := newSmallVoters(t, cacheConfig)

			// So many real gateways would share neither the disk nor the processors of the voters.
			gatewayData := harness.MemoryDir(t)
			for range tc.gateways {
				g := v.newGateway(cacheConfig)
				g.Data = gatewayData + "/" + g.Name
				g.Wrapper = []string{"nice", "-n", "19"}
			}

			v.limitBandwidth()
			v.startVoters()

			leader := v.Leader("cache")
			write := func(key string, value []byte) {
				if _, err := leader.Cache(api.CacheRequest{Verb: "update", Cache: "pages", Key: key, Value: value}); err != nil {
					t.Fatal(err)
				}
			}
			page := bytes.Repeat([]byte("x"), tc.size)
			for i := range tc.writes - 1 {
				write(fmt.Sprint(i%tc.keys), page)
			}
			write("last", page)
			if tc.snapshot {
				harness.WaitUntil(t, "the leader has a snapshot", func() bool {
					found, _ := filepath.Glob(leader.Data + "/cache/snapshots/*[0-9]")
					return len(found) > 0
				})
			}

			before := anonymousMiB(leader)
			stopSampling := v.sampleMemory()
			defer stopSampling()
			start := time.Now()
			for _, g := range v.gateways {
				g.Start()
			}

			// Thirty idle nodes can saturate two slow cores. The gateways, which have the lowest priority, then take minutes.
			for _, g := range v.gateways {
				harness.WaitWithin(t, 10*time.Minute, g.Name+" has the last page", func() bool {
					time.Sleep(50 * time.Millisecond)
					got, err := g.Cache(api.CacheRequest{Verb: "get", Cache: "pages", Key: "last", Local: true})
					return err == nil && bytes.Equal(got.Value, page)
				})
			}

			peak := stopSampling()
			t.Logf("the leader grew from %d to %d MiB; the gateways caught up in %.1f s", before, peak, time.Since(start).Seconds())
			if peak > tc.wantAtMostMiB {
				t.Errorf("a voter used %d MiB, want at most %d", peak, tc.wantAtMostMiB)
			}
			v.expectUndisturbed()
		})
	}
}
