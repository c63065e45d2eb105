//go:build integration

package failover

import (
	"fmt"
	"net/netip"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/e2e/internal/vnet"
)

func TestClusterWorksWithSmallPathMTU(t *testing.T) {
	t.Parallel()
	for _, family := range []string{"IPv4", "IPv6"} {
		t.Run(family, func(t *testing.T) {
			t.Parallel()
			f := newFaultCluster(t, clusterSetup{
				virtualNetwork: true,
				run:            []string{"plain"},
				args: func(int) (args []string) { // announcements of many sizes fill the gossip packets
					for i := range 10 {
						args = append(args, "--legion", fmt.Sprintf("x%d 1", i))
						args = append(args, "--legion-scroll", fmt.Sprintf("x%d %s", i, strings.Repeat("s", 1+i*56)))
					}
					return args
				},
				beforeStart: func(f *faultCluster) {
					if family == "IPv6" {
						f.network.UseIPv6()
					}
					for i, p := range f.Nodes {
						p.Gossip = netip.AddrPortFrom(f.network.Ports[i].Addr, 7400).String()
					}
					f.network.SetFault(vnet.LinkFault{MTU: 1280}, allIndexes, allIndexes)
				},
			})
			n1, n2 := f.Nodes[0], f.Nodes[1]

			n1.Kill()
			f.awaitLord(n2)

			// After a snapshot, the others no longer have the entries that n1 lacks.
			hasSnapshot := func(p *harness.Node) bool {
				files, _ := filepath.Glob(filepath.Join(p.Data, "cache", "snapshots", "*[0-9]"))
				return len(files) > 0
			}
			harness.WaitUntil(t, "the others have a snapshot", func() bool {
				for i := range 200 { // a write can fail during the election
					_, _ = n2.Cache(api.CacheRequest{Verb: "update", Cache: "c", Key: fmt.Sprint(i), Value: make([]byte, 2000)})
				}
				return hasSnapshot(n2) && hasSnapshot(f.Nodes[2])
			})

			n1.Start()
			harness.WaitUntil(t, "n1 has the snapshot", func() bool { return hasSnapshot(n1) })
			f.awaitLord(n1)
			f.WaitHealthy()
			if n := f.network.Oversized(); n > 0 {
				t.Errorf("%d packets exceeded the MTU", n)
			}
		})
	}
}
