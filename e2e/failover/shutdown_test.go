//go:build integration

package failover

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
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
		"unlord hook": legion + "legion-on-stop-failure = continue\nlegion-lord = l cmd:touch started\nlegion-unlord = l cmd:" + finish,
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

// A slow holder keeps the node in the step of the shutdown in which the local daemons are still supervised.
func TestShutdownDoesNotRestartDaemonWhoseLockItRevoked(t *testing.T) {
	t.Parallel()
	lock := harness.Binary + " lock one --socket n1.sock -- sh hold.sh"
	for name, daemon := range map[string]string{
		"main process": "cmd=echo >>starts; exec " + lock,
		"wrapped":      "cmd=echo >>starts; " + lock + "; exit 1",
		"required":     "control=1,cmd=echo >>starts; exec " + lock,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := harness.NewCluster(t, 1, "[cohort]\napp-socket = n1.sock\n"+
				"attach-daemon2 = name=holder,"+daemon+"\n"+
				"attach-daemon2 = name=other,cmd=echo >>other; until rm crash 2>/dev/null; do sleep 0.05; done; exit 76\n", nil)
			write := func(name, text string) { harness.WriteFile(t, filepath.Join(c.Dir, name), text) }
			count := func(name string) int {
				b, _ := os.ReadFile(filepath.Join(c.Dir, name))
				return strings.Count(string(b), "\n")
			}

			write("hold.sh", "echo >>held; exec sleep 1000\n")
			c.StartAll()
			c.WaitReady()
			p := c.Nodes[0]
			logged := func(pattern string) bool { return regexp.MustCompile(pattern).MatchString(p.Log.String()) }
			slow := p.LockScript("slow --stop-grace 1h", "trap '' TERM; "+untilFinishScript).WaitOutput("ready")
			harness.WaitUntil(t, "the daemon holds its lock", func() bool { return count("held") == 1 })

			before := len(p.Log.String())
			p.Signal(syscall.SIGTERM)
			harness.WaitUntil(t, "the daemon has exited", func() bool { return logged(`daemon=holder .*exit=`) })

			// These restarts take longer than the first restart of the holder would.
			for starts := 2; starts <= 3; starts++ {
				write("crash", "")
				harness.WaitUntil(t, "the other daemon is restarted", func() bool { return count("other") == starts })
			}

			write("finish", "")
			slow.Expect(76, "shutting down")
			harness.WaitUntil(t, "the node has exited", func() bool { return !p.Running() })

			if code := p.Cmd.ProcessState.ExitCode(); code != 0 {
				t.Errorf("the node exited with %d, want 0", code)
			}
			if starts := count("starts"); starts != 1 {
				t.Errorf("the daemon was started %d times, want 1", starts)
			}
			if !logged(`WARN.*daemon=other state=backoff`) {
				t.Error("the crash of the other daemon caused no warning")
			}
			for line := range strings.Lines(p.Log.String()[before:]) {
				isWarning := strings.Contains(line, "WARN") || strings.Contains(line, "ERROR")
				if isWarning && !strings.Contains(line, "daemon=other") {
					t.Errorf("unexpected warning: %s", line)
				}
			}
		})
	}
}

func TestDrainRestartsDaemonWhoseLockItRevoked(t *testing.T) {
	t.Parallel()
	p := harness.StartNode(t, "[cohort]\napp-socket = n1.sock\n"+
		"attach-daemon2 = name=holder,cmd="+harness.Binary+" lock one --socket n1.sock -- sleep 1000\n")
	p.WaitAdminOutput("locks", "one .* running")
	p.StartAdmin("drain").WaitOutput("stopped the holder of lock one")
	harness.WaitUntil(t, "the daemon is restarted", func() bool {
		return regexp.MustCompile(`daemon=holder state=running .*restarts=1`).MatchString(p.Log.String())
	})
}
