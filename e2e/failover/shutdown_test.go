//go:build integration

package failover

import (
	"fmt"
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
			harness.WaitUntil(t, "n2 holds the address", func() bool { return holdsAddress(l.servers[1], floatingIPs[0]) })
			moved := heartbeat.Now()
			if limit := (safety.TimeBound{Wait: 2 * time.Second, Work: time.Second}).During(at, moved); moved-at > limit {
				t.Fatalf("the address moved after %v, want at most %v", moved-at, limit)
			}

			time.Sleep(6 * time.Second) // longer than the lease, which the stopping node must renew
			f.checkEpochUnchanged(epoch, at)
			if harness.Exists(signaled) {
				t.Error("the local daemon received SIGTERM before the legion's daemon had exited")
			}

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

func TestShutdownStopsLocalDaemonsAfterProgramsThatNeedThem(t *testing.T) {
	t.Parallel()
	const (
		pooler = "touch pooler; trap 'rm pooler; exit' TERM; while :; do sleep 0.1; done"
		finish = "sleep 1; test -e pooler && touch finished"
		worker = "trap '" + finish + "; exit' TERM; touch started; while :; do sleep 0.1; done"
		base   = "[cohort]\napp-socket = n1.sock\ndaemons-stop-grace = 100s\nattach-daemon = " + pooler + "\n"
		legion = "legion = l 100\n"
	)

	for name, ini := range map[string]string{
		"job":         "cron2 = every=1s,unique=1 " + worker,
		"singleton":   legion + "legion-attach-daemon = l " + worker,
		"unlord hook": legion + "legion-lord = l cmd:touch started\nlegion-unlord = l cmd:" + finish,
		"lock holder": "",
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			p := harness.StartNode(t, base+ini+"\n")
			exists := func(name string) bool { return harness.Exists(filepath.Join(p.Cluster.Dir, name)) }
			if name == "lock holder" {
				p.LockScript("work --stop-grace 100s", worker)
			}
			harness.WaitUntil(t, "both programs run", func() bool { return exists("pooler") && exists("started") })

			if s, err := p.Status(); err != nil || s.LongestStop < 200*time.Second {
				t.Errorf("longest stop = %v, %v; want the grace periods of both phases", s.LongestStop, err)
			}

			p.Stop()
			if !exists("finished") || exists("pooler") {
				t.Errorf("finished with the daemon: %t; daemon stopped: %t; want both", exists("finished"), !exists("pooler"))
			}
		})
	}
}
