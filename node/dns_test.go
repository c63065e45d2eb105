package node

import (
	"context"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/testenv/memnet"
)

func TestClusterRestartsWhileDNSIsDown(t *testing.T) {
	for name, dns := range map[string]func(context.Context, string) ([]netip.Addr, error){"refuses": nil, "hangs": memnet.HangingDNS} {
		t.Run(name, func(t *testing.T) {
			runSim(t, func(w *simCluster) {
				w.net.SetDNS(func(_ context.Context, host string) ([]netip.Addr, error) {
					return []netip.Addr{netip.MustParseAddr("10.0.0." + host[1:])}, nil
				})
				all := w.startReady(3, withDisk, func(b *simMachine) { b.cfg.Cluster.Join = []string{"n1:7400", "n2:7400", "n3:7400"} })
				w.stopAll()

				// n1 also returns at an address that no peer has saved.
				w.net.SetDNS(dns)
				all[0].unplug()
				all[0].ip = "10.0.0.77"
				for _, b := range all {
					b.start()
				}

				w.eventually(3*time.Second, "n1 finds its peers", func() bool { return len(all[0].running().cluster.Members()) == 3 })
				w.wantLord(20*time.Second, all[2])
				w.eventually(30*time.Second, "status names the failed lookup", func() bool {
					return slices.ContainsFunc(all[0].running().joinFailures(), func(f api.JoinFailure) bool {
						return strings.Contains(f.Error, "lookup n2")
					})
				})
			})
		})
	}
}
