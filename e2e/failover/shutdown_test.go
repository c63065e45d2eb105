//go:build integration

package failover

import (
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/cohortd/cohort/e2e/heartbeat"
	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/e2e/internal/safety"
)

// slowStopConfig gives each node a local daemon, and the lord of l a daemon, that take 30 s to stop. The placeholders are
// the command of the local daemon, and beatd with its board.
const slowStopConfig = `[cohort]
daemons-stop-grace = 30s
attach-daemon = %s
legion-attach-daemon = l %s %s no-term
legion-vip = vip 10.78.0.100/24 eth0
`

// The address moves while the slow daemons are still stopping. A fault at that point overlaps no epochs and leaves no process.
func TestShutdownMovesFloatingIPBeforeSlowDaemonsExit(t *testing.T) {
	for name, inject := range map[string]func(*lan, *harness.Node){
		"then killed":      func(_ *lan, p *harness.Node) { p.Kill() },
		"then partitioned": func(l *lan, _ *harness.Node) { l.setPartitioned(0, true) },
	} {
		t.Run(name, func(t *testing.T) {
			l := newLAN(t)
			signaled := filepath.Join(t.TempDir(), "signaled")
			f := newFaultCluster(t, clusterSetup{
				want: map[string]int{"no-term": 1},
				args: func(i int) []string {
					return []string{"--legion", fmt.Sprintf("vip %d", 30-10*i), "--legion-preempt-delay", "vip 0"}
				},
				beforeStart: func(f *faultCluster) {
					for i, p := range f.Nodes {
						p.Namespace = l.servers[i]
						p.Gossip = l.servers[i].Addr.String() + ":7400"
					}
					local := "trap 'touch " + signaled + "' TERM; while :; do sleep 0.2; done"
					harness.WriteFile(t, f.File, fmt.Sprintf(slowStopConfig, local, harness.Beatd, f.checker.Path))
				},
			})
			old := f.Nodes[0]
			epoch := f.awaitLord(old)
			harness.WaitUntil(t, "n1 holds the address", func() bool { return holdsAddress(l.servers[0], floatingIPs[0]) })

			at := heartbeat.Now()
			f.sendSignal(syscall.SIGTERM, old.Cmd.Process.Pid)
			harness.WaitUntil(t, "n2 holds the address, and the local daemon has received SIGTERM", func() bool {
				_, err := os.Stat(signaled)
				return err == nil && holdsAddress(l.servers[1], floatingIPs[0])
			})
			moved := heartbeat.Now()
			if limit := (safety.TimeBound{Wait: 2 * time.Second, Work: time.Second}).During(at, moved); moved-at > limit {
				t.Fatalf("the address moved after %v, want at most %v", moved-at, limit)
			}

			time.Sleep(6 * time.Second) // longer than the lease, which the stopping node must renew
			f.checkEpochUnchanged(epoch, at)
			at = heartbeat.Now()
			inject(l, old)
			_, start := f.awaitNextEpoch(epoch)
			if limit := safety.LeaseFailoverBound.During(at, start); start-at > limit {
				t.Errorf("failover took %v, want at most %v", start-at, limit)
			}

			l.mu.Lock()
			overlap := l.stats[floatingIPs[0]].overlapFirst
			l.mu.Unlock()
			if !overlap.IsZero() {
				t.Errorf("two nodes held the address at %v", overlap)
			}

			for _, p := range f.Nodes { // a shutdown would take 30 s
				if p.Running() {
					p.Kill()
				}
			}
			harness.WaitUntil(t, "no process is left", func() bool { return len(f.Processes()) == 0 })
			f.stopAndVerify(false, 0)
		})
	}
}
