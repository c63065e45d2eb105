//go:build integration

package e2e

import (
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"syscall"
	"testing"
	"time"

	"github.com/cohortd/cohort/e2e/heartbeat"
	"github.com/cohortd/cohort/internal/testenv"
)

// uwsgiScenarios are faults that were also injected into three uWSGI 2.0.21 nodes, with how long daemons of two lords
// overlapped there.
var uwsgi = []trouble{
	{name: "partition of 90 s, quorum 0", there: "76 s", setup: quorum(0), blow: cutOff, most: afterLease, hold: 90 * time.Second},
	{name: "partition of 90 s, quorum 1", there: "76 s", setup: quorum(1), blow: cutOff, most: afterLease, hold: 90 * time.Second},
	{name: "partition of 90 s, quorum 2", there: "0", setup: quorum(2), blow: cutOff, most: afterLease, hold: 90 * time.Second},
	{name: "partition 9 s after a short one", there: "30 s", setup: quorum(2), first: cutShortly, blow: cutOff, most: afterLease, hold: 60 * time.Second},
	{name: "outbound packets dropped", there: "until healed", setup: quorum(2), blow: cutOneWay(0, 1), most: afterLease, hold: 60 * time.Second},
	{name: "SIGSTOP for 30 s, quorum 0", there: "13 s", setup: quorum(0), blow: stopNode, most: afterLease, hold: 30 * time.Second},
	{name: "SIGSTOP for 30 s, quorum 2", there: "15 s, and lord again", setup: quorum(2), blow: stopNode, most: afterLease, hold: 30 * time.Second},
	{name: "one junk byte every 0.9 s", there: "45 s", setup: quorum(0), blow: oneByte, same: true, hold: 60 * time.Second},

	{name: "another node's clock an hour ahead", there: "forever", setup: walls, blow: stepWall(1, time.Hour), same: true},
	{name: "the lord's clock 100 s back", there: "forever", setup: walls, blow: stepWall(0, -100*time.Second), same: true},
	{name: "a third clock 40 s ahead", there: "0", setup: walls, blow: stepWall(2, 40*time.Second), same: true},
	{name: "the lord's clock an hour ahead", there: "-", setup: walls, blow: stepWall(0, time.Hour), same: true},
	{name: "the lord's clock an hour back", there: "-", setup: walls, blow: stepWall(0, -time.Hour), same: true},

	{name: "daemon with a pidfile, node killed", short: true, there: "forever", setup: inBackground, blow: killNode, most: afterTicket},
	{name: "daemon that ignores SIGTERM, lord drained", short: true, there: "forever", setup: setup{run: []string{"deaf"}}, blow: drain, most: afterTicket},
	{name: "four forms of a command, node killed", short: true, there: "three forever", setup: fourForms, blow: killNode, most: afterTicket},
	{name: "SIGINT of the lord", there: "0", blow: stopBy(syscall.SIGINT), most: afterTicket},
	{name: "SIGTERM of the lord", there: "0, and it reloads", blow: stopBy(syscall.SIGTERM), most: afterTicket},
}

// TestUWSGISplitBrainScenarios runs uwsgiScenarios against cohort. Other failures observed in uWSGI have their own
// tests: a slow lord hook (TestSlowLordHookKeepsLease), a failing one (TestFailingLordHookYieldsToNextNode), killed
// daemons (TestKilledDaemonsRestartInSameEpoch), foreign and stale pidfiles (TestForeignPidfileProcessIsNotKilled) and
// the first start (TestColdStartTime). Two have no counterpart: SIGHUP, which is a reload in uWSGI, and its lost-quorum
// warning, which suppresses the next one for a minute.
func TestWhereUWSGIHasTwo(t *testing.T) { runTroubles(t, uwsgi) }

func quorum(n int) setup {
	return setup{wired: true, args: func(int) []string { return []string{"--legion-quorum", "l " + strconv.Itoa(n)} }}
}

var walls = setup{begin: ownWall}

// partitionBriefly partitions the lord for too short a time to lose its lease, and then waits 9 s.
func cutShortly(f *field) {
	heal := cutOff(f)
	time.Sleep(1500 * time.Millisecond)
	heal()
	time.Sleep(9 * time.Second)
}

func oneByte(f *field) func() {
	stop := make(chan struct{})
	go func() {
		for {
			f.wire.inject(outsider, 0, 7400, []byte{'x'})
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
var inBackground = setup{
	ini:  "legion-smart-attach-daemon = l legion.pid BEATD pidfile legion.pid\n",
	want: map[string]int{"behind": 1},
}

// commandFormsSetup runs four forms of daemon command. uWSGI leaves three of them running when its master is killed.
var fourForms = setup{
	ini: "legion-attach-daemon = l exec BEATD obey\n" +
		"legion-attach-daemon = l BEATD first\n" +
		"legion-attach-daemon = l BEATD second; true\n" +
		"legion-attach-daemon = l exec setpriv --reuid=65534 --clear-groups BEATD other\n",
	want: map[string]int{"obey": 1, "first": 1, "second": 1, "other": 1},
	begin: func(f *field) {
		testenv.Program(f.t, "setpriv")
		for _, path := range []string{f.watch.path, f.dir, filepath.Dir(f.dir), filepath.Dir(beatd)} {
			if err := os.Chmod(path, 0o777); err != nil {
				f.t.Fatal(err)
			}
		}
	},
}

func drain(f *field) func() {
	if out, code := f.cohort("drain", "--data", f.nodes[0].data); code != 0 {
		f.t.Errorf("drain exited with %d: %s", code, out)
	}
	return func() {
		if out, code := f.cohort("drain", "--off", "--data", f.nodes[0].data); code != 0 {
			f.t.Errorf("drain --off exited with %d: %s", code, out)
		}
	}
}

func stopBy(sig syscall.Signal) func(f *field) func() {
	return func(f *field) func() {
		p := f.nodes[0]
		p.signal(sig)
		return func() {
			<-p.done
			if code := p.cmd.ProcessState.ExitCode(); code != 0 {
				f.t.Errorf("%s exited with %d after %v, want 0", p.name, code, sig)
			}
			p.start()
		}
	}
}

// TestKilledDaemonsRestartInSameEpoch checks that a killed daemon restarts promptly, including a background daemon that
// is known only by its pidfile.
func TestDaemonsComeBack(t *testing.T) {
	t.Parallel()
	s := inBackground
	s.ini += "legion-attach-daemon = l BEATD obey\n"
	s.want = map[string]int{"behind": 1, "obey": 1}
	f := newField(t, s)
	epoch := f.rules(f.nodes[0])
	for kind := range f.want { // uWSGI takes 0.3 s and 1.7 s
		pid := f.pidOf(epoch, kind)
		at := heartbeat.Now()
		f.send(syscall.SIGKILL, pid)
		until(t, "the restarted daemon writes heartbeats", func() bool { return f.pidOf(epoch, kind) != pid && f.runs(epoch) })
		began := time.Duration(0)
		for _, s := range f.watch.board.Spans() {
			if s.Epoch == epoch && s.Kind == kind {
				began = max(began, s.First)
			}
		}
		took, most := began-at, bound{200 * time.Millisecond, time.Second}.during(at, began)
		t.Logf("%s: restarted after %v", kind, took.Round(time.Millisecond))
		if took > most {
			t.Errorf("%s restarted after %v, want at most %v", kind, took, most)
		}
	}
	f.finish(false, 0)
}

// newestPID returns the PID of the most recently started process of a kind in an epoch.
func (f *field) pidOf(epoch uint64, kind string) int {
	pid, began := 0, time.Duration(0)
	for _, s := range f.watch.board.Spans() {
		if s.Epoch == epoch && s.Kind == kind && s.First >= began {
			pid, began = s.PID, s.First
		}
	}
	return pid
}

// TestForeignPidfileProcessIsNotKilled checks that a node does not kill the process named in a pidfile that it does not
// own: another lord's daemon, or an unrelated process that reuses the PID.
func TestPidfilesOfOthers(t *testing.T) {
	t.Parallel()
	s := inBackground
	s.args = func(int) []string { return []string{"--legion-preempt", "l no"} }
	s.anyLord = true
	f := newField(t, s)
	first := f.waitLord()
	epoch := f.rules(first)
	first.kill()
	epoch, _ = f.next(epoch)
	until(t, "the new lord's daemon runs", func() bool { return f.runs(epoch) })
	pid := f.pidOf(epoch, "behind")
	first.start() // it finds the pidfile of another node's live daemon
	f.ready()
	time.Sleep(3 * time.Second)
	until(t, "the daemon writes heartbeats", func() bool { return f.runs(epoch) })
	if now := f.pidOf(epoch, "behind"); now != pid {
		t.Errorf("daemon pid = %d, want %d as before", now, pid)
	}
	for _, p := range f.nodes {
		p.stop()
	}

	stranger := exec.Command("sleep", "1000")
	if err := stranger.Start(); err != nil {
		t.Fatal(err)
	}
	gone := make(chan struct{})
	go func() { defer close(gone); _ = stranger.Wait() }()
	t.Cleanup(func() { _ = stranger.Process.Kill(); <-gone })
	write(t, filepath.Join(f.dir, "legion.pid"), strconv.Itoa(stranger.Process.Pid)+"\n")
	f.startAll()
	f.ready()
	f.rules(f.waitLord())
	f.finish(false, 0)
	select {
	case <-gone:
		t.Error("an unrelated process named in the pidfile was killed")
	default:
	}
}

// TestColdStartTime measures the time from starting three empty nodes until the daemons run. uWSGI takes 9 s to elect a
// lord and one more to start the daemons.
func TestColdStart(t *testing.T) {
	t.Parallel()
	at := heartbeat.Now()
	f := newField(t, setup{run: []string{"obey"}})
	_, began := f.watch.newest()
	took, most := began-at, bound{2 * time.Second, 5 * time.Second}.during(at, began)
	t.Logf("daemons ran %v after three nodes started", took.Round(10*time.Millisecond))
	if took > most {
		t.Errorf("daemons run after %v, want at most %v", took, most)
	}
	f.finish(false, 0)
}
