//go:build integration

package failover

import (
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"syscall"
	"testing"
	"time"

	"github.com/cohortd/cohort/e2e/heartbeat"
	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/e2e/internal/safety"
	"github.com/cohortd/cohort/e2e/internal/vnet"
	"github.com/cohortd/cohort/internal/testenv"
)

// uwsgiScenarios are faults that were also injected into three uWSGI 2.0.21 nodes, with how long daemons of two lords
// overlapped there.
var uwsgiScenarios = []faultScenario{
	{name: "partition of 90 s, quorum 0", uwsgiOverlap: "76 s", setup: quorumSetup(0), inject: partitionLord, maxFailover: safety.LeaseFailoverBound, duration: 90 * time.Second},
	{name: "partition of 90 s, quorum 1", uwsgiOverlap: "76 s", setup: quorumSetup(1), inject: partitionLord, maxFailover: safety.LeaseFailoverBound, duration: 90 * time.Second},
	{name: "partition of 90 s, quorum 2", uwsgiOverlap: "0", setup: quorumSetup(2), inject: partitionLord, maxFailover: safety.LeaseFailoverBound, duration: 90 * time.Second},
	{name: "partition 9 s after a short one", uwsgiOverlap: "30 s", setup: quorumSetup(2), prepare: partitionBriefly, inject: partitionLord, maxFailover: safety.LeaseFailoverBound, duration: 60 * time.Second},
	{name: "outbound packets dropped", uwsgiOverlap: "until healed", setup: quorumSetup(2), inject: partitionOneWay(0, 1), maxFailover: safety.LeaseFailoverBound, duration: 60 * time.Second},
	{name: "SIGSTOP for 30 s, quorum 0", uwsgiOverlap: "13 s", setup: quorumSetup(0), inject: stopNode, maxFailover: safety.LeaseFailoverBound, duration: 30 * time.Second},
	{name: "SIGSTOP for 30 s, quorum 2", uwsgiOverlap: "15 s, and lord again", setup: quorumSetup(2), inject: stopNode, maxFailover: safety.LeaseFailoverBound, duration: 30 * time.Second},
	{name: "one junk byte every 0.9 s", uwsgiOverlap: "45 s", setup: quorumSetup(0), inject: sendJunkBytes, keepsEpoch: true, duration: 60 * time.Second},

	{name: "another node's clock an hour ahead", uwsgiOverlap: "forever", setup: wallClockSetup, inject: stepWallClock(1, time.Hour), keepsEpoch: true},
	{name: "the lord's clock 100 s back", uwsgiOverlap: "forever", setup: wallClockSetup, inject: stepWallClock(0, -100*time.Second), keepsEpoch: true},
	{name: "a third clock 40 s ahead", uwsgiOverlap: "0", setup: wallClockSetup, inject: stepWallClock(2, 40*time.Second), keepsEpoch: true},
	{name: "the lord's clock an hour ahead", uwsgiOverlap: "-", setup: wallClockSetup, inject: stepWallClock(0, time.Hour), keepsEpoch: true},
	{name: "the lord's clock an hour back", uwsgiOverlap: "-", setup: wallClockSetup, inject: stepWallClock(0, -time.Hour), keepsEpoch: true},

	{name: "daemon with a pidfile, node killed", short: true, uwsgiOverlap: "forever", setup: pidfileDaemonSetup, inject: killNode, maxFailover: safety.ReleaseFailoverBound},
	{name: "daemon that ignores SIGTERM, lord drained", short: true, uwsgiOverlap: "forever", setup: clusterSetup{run: []string{"no-term"}}, inject: drain, maxFailover: safety.ReleaseFailoverBound},
	{name: "four forms of a command, node killed", short: true, uwsgiOverlap: "three forever", setup: commandFormsSetup, inject: killNode, maxFailover: safety.ReleaseFailoverBound},
	{name: "SIGINT of the lord", uwsgiOverlap: "0", inject: stopBy(syscall.SIGINT), maxFailover: safety.ReleaseFailoverBound},
	{name: "SIGTERM of the lord", uwsgiOverlap: "0, and it reloads", inject: stopBy(syscall.SIGTERM), maxFailover: safety.ReleaseFailoverBound},
}

// TestUWSGISplitBrainScenarios runs uwsgiScenarios against cohort. Other failures observed in uWSGI have their own
// tests: a slow lord hook (TestSlowLordHookKeepsLease), a failing one (TestFailingLordHookYieldsToNextNode), killed
// daemons (TestKilledDaemonsRestartInSameEpoch), foreign and stale pidfiles (TestForeignPidfileProcessIsNotKilled) and
// the first start (TestColdStartTime). Two have no counterpart: SIGHUP, which is a reload in uWSGI, and its lost-quorum
// warning, which suppresses the next one for a minute.
func TestUWSGISplitBrainScenarios(t *testing.T) { runFaultScenarios(t, uwsgiScenarios) }

func quorumSetup(n int) clusterSetup {
	return clusterSetup{virtualNetwork: true, args: func(int) []string { return []string{"--legion-quorum", "l " + strconv.Itoa(n)} }}
}

var wallClockSetup = clusterSetup{beforeStart: useSeparateWallClocks}

// partitionBriefly partitions the lord for too short a time to lose its lease, and then waits 9 s.
func partitionBriefly(f *faultCluster) {
	heal := partitionLord(f)
	time.Sleep(1500 * time.Millisecond)
	heal()
	time.Sleep(9 * time.Second)
}

func sendJunkBytes(f *faultCluster) func() {
	stop := make(chan struct{})
	go func() {
		for {
			f.network.Inject(vnet.NonMemberAddr, 0, 7400, []byte{'x'})
			select {
			case <-stop:
				return
			case <-time.After(900 * time.Millisecond):
			}
		}
	}()
	return func() { close(stop) }
}

// pidfileDaemonSetup runs a daemon that forks into the background. All nodes use the same pidfile.
var pidfileDaemonSetup = clusterSetup{
	ini:  "legion-smart-attach-daemon = l legion.pid BEATD pidfile legion.pid\n",
	want: map[string]int{"background": 1},
}

// commandFormsSetup runs four forms of daemon command. uWSGI leaves three of them running when its master is killed.
var commandFormsSetup = clusterSetup{
	ini: "legion-attach-daemon = l exec BEATD plain\n" +
		"legion-attach-daemon = l BEATD first\n" +
		"legion-attach-daemon = l BEATD second; true\n" +
		"legion-attach-daemon = l exec setpriv --reuid=65534 --clear-groups BEATD other\n",
	want: map[string]int{"plain": 1, "first": 1, "second": 1, "other": 1},
	beforeStart: func(f *faultCluster) {
		testenv.RequireProgram(f.T, "setpriv")
		for _, path := range []string{f.checker.Path, f.Dir, filepath.Dir(f.Dir), filepath.Dir(harness.Beatd)} {
			if err := os.Chmod(path, 0o777); err != nil {
				f.T.Fatal(err)
			}
		}
	},
}

// drain drains the first node and returns a function that cancels the drain.
func drain(f *faultCluster) func() {
	f.WaitHealthy() // a lord may be elected before the cache group has a leader, and a drain is refused until then
	f.markFaultStart()
	if out, code := f.Cohort("drain", "--data", f.Nodes[0].Data); code != 0 {
		f.T.Errorf("drain exited with %d: %s", code, out)
	}
	return func() {
		if out, code := f.Cohort("drain", "--off", "--data", f.Nodes[0].Data); code != 0 {
			f.T.Errorf("drain --off exited with %d: %s", code, out)
		}
	}
}

func stopBy(sig syscall.Signal) func(f *faultCluster) func() {
	return func(f *faultCluster) func() {
		p := f.Nodes[0]
		p.Signal(sig)
		return func() {
			<-p.Done
			if code := p.Cmd.ProcessState.ExitCode(); code != 0 {
				f.T.Errorf("%s exited with %d after %v, want 0", p.Name, code, sig)
			}
			p.Start()
		}
	}
}

// TestKilledDaemonsRestartInSameEpoch checks that a killed daemon restarts promptly, including a background daemon that
// is known only by its pidfile.
func TestKilledDaemonsRestartInSameEpoch(t *testing.T) {
	t.Parallel()
	s := pidfileDaemonSetup
	s.ini += "legion-attach-daemon = l BEATD plain\n"
	s.want = map[string]int{"background": 1, "plain": 1}
	f := newFaultCluster(t, s)
	epoch := f.awaitLord(f.Nodes[0])

	for kind := range f.want { // uWSGI takes 0.3 s and 1.7 s
		pid := f.newestPID(epoch, kind)
		at := heartbeat.Now()
		f.sendSignal(syscall.SIGKILL, pid)
		harness.WaitUntil(t, "the restarted daemon writes heartbeats", func() bool { return f.newestPID(epoch, kind) != pid && f.allDaemonsRun(epoch) })

		start := time.Duration(0)
		for _, s := range f.checker.Board.Spans() {
			if s.Epoch == epoch && s.Kind == kind {
				start = max(start, s.First)
			}
		}

		took, limit := start-at, safety.TimeBound{Wait: 200 * time.Millisecond, Work: time.Second}.During(at, start)
		t.Logf("%s: restarted after %v", kind, took.Round(time.Millisecond))
		if took > limit {
			t.Errorf("%s restarted after %v, want at most %v", kind, took, limit)
		}
	}
	f.stopAndVerify(false, 0)
}

// newestPID returns the PID of the most recently started process of a kind in an epoch.
func (f *faultCluster) newestPID(epoch uint64, kind string) int {
	pid, start := 0, time.Duration(0)
	for _, s := range f.checker.Board.Spans() {
		if s.Epoch == epoch && s.Kind == kind && s.First >= start {
			pid, start = s.PID, s.First
		}
	}
	return pid
}

// TestForeignPidfileProcessIsNotKilled checks that a node does not kill the process named in a pidfile that it does not
// own: another lord's daemon, or an unrelated process that reuses the PID.
func TestForeignPidfileProcessIsNotKilled(t *testing.T) {
	t.Parallel()
	s := pidfileDaemonSetup
	s.args = func(int) []string { return []string{"--legion-preempt", "l no"} }
	s.anyLord = true
	f := newFaultCluster(t, s)
	first := f.WaitLord()
	epoch := f.awaitLord(first)
	first.Kill()
	epoch, _ = f.awaitNextEpoch(epoch)
	harness.WaitUntil(t, "the new lord's daemon runs", func() bool { return f.allDaemonsRun(epoch) })

	pid := f.newestPID(epoch, "background")
	first.Start() // it finds the pidfile of another node's live daemon
	f.WaitReady()
	time.Sleep(3 * time.Second)
	harness.WaitUntil(t, "the daemon writes heartbeats", func() bool { return f.allDaemonsRun(epoch) })
	if now := f.newestPID(epoch, "background"); now != pid {
		t.Errorf("daemon pid = %d, want %d as before", now, pid)
	}

	for _, p := range f.Nodes {
		p.Stop()
	}

	unrelated := exec.Command("sleep", "1000")
	if err := unrelated.Start(); err != nil {
		t.Fatal(err)
	}

	gone := make(chan struct{})
	go func() { defer close(gone); _ = unrelated.Wait() }()
	t.Cleanup(func() { _ = unrelated.Process.Kill(); <-gone })
	harness.WriteFile(t, filepath.Join(f.Dir, "legion.pid"), strconv.Itoa(unrelated.Process.Pid)+"\n")
	f.StartAll()

	f.WaitReady()
	f.awaitLord(f.WaitLord())
	f.stopAndVerify(false, 0)
	select {
	case <-gone:
		t.Error("an unrelated process named in the pidfile was killed")
	default:
	}
}

// TestColdStartTime measures the time from starting three empty nodes until the daemons run. uWSGI takes 9 s to elect a
// lord and one more to start the daemons.
func TestColdStartTime(t *testing.T) {
	t.Parallel()
	at := heartbeat.Now()
	f := newFaultCluster(t, clusterSetup{run: []string{"plain"}})
	_, start := f.checker.NewestEpoch()
	took, limit := start-at, safety.TimeBound{Wait: 2 * time.Second, Work: 5 * time.Second}.During(at, start)
	t.Logf("daemons ran %v after three nodes started", took.Round(10*time.Millisecond))
	if took > limit {
		t.Errorf("daemons run after %v, want at most %v", took, limit)
	}
	f.stopAndVerify(false, 0)
}
