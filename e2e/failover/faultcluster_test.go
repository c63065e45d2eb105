//go:build integration

package failover

import (
	"bytes"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/e2e/heartbeat"
	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/e2e/internal/reaper"
	"github.com/cohortd/cohort/e2e/internal/safety"
	"github.com/cohortd/cohort/e2e/internal/vnet"
)

// faultCluster is a three-node cluster for fault injection, observed by a safety.Checker. It has one legion, "l", in
// which n1 has the highest valor. By default the lord runs every kind of beatd daemon.
type faultCluster struct {
	*harness.Cluster
	checker *safety.Checker
	network *vnet.Network  // nil means the host network
	want    map[string]int // processes expected to write heartbeats on the lord, by kind

	faultStart time.Duration // on the boot clock; see markFaultStart
}

// clusterSetup holds the options of a faultCluster.
type clusterSetup struct {
	virtualNetwork bool                  // connect the nodes through a vnet.Network
	run            []string              // beatd arguments for each daemon, kind first; replaces the default daemons
	ini            string                // extra configuration; BEATD expands to the beatd command and its board
	want           map[string]int        // expected heartbeats by kind, if run does not imply them
	args           func(i int) []string  // extra command-line options for node i
	disks          []string              // parent of each data directory; by default they are in memory
	beforeStart    func(f *faultCluster) // runs before the nodes start

	manyChildren bool // with the long tag, run 200 child processes instead of 20
	anyLord      bool // do not wait for n1 to become lord
}

func newFaultCluster(t *testing.T, s clusterSetup) *faultCluster {
	t.Helper()
	memory := harness.MemoryDir(t) // created first, so that it is removed last
	f := &faultCluster{want: maps.Clone(s.want)}
	f.Cluster = harness.NewCluster(t, 3, "", func(i int) []string {
		args := []string{"--legion", fmt.Sprintf("l %d bf-cbc:abc", 30-10*i), "--legion-preempt-delay", "l 0"}
		if s.args != nil {
			args = append(args, s.args(i)...)
		}
		return args
	})

	var dirs []string
	for i, p := range f.Nodes {
		p.HTTP = ""
		p.Data = filepath.Join(memory, p.Name)
		if s.disks != nil {
			p.Data = filepath.Join(s.disks[i], p.Name)
		}
		dirs = append(dirs, p.Data)
	}

	if s.virtualNetwork {
		f.network = vnet.New(t, len(f.Nodes))
		for i, p := range f.Nodes {
			p.Namespace, p.Gossip = f.network.Ports[i], f.network.Ports[i].Addr.String()+":7400"
		}
	}

	f.checker = safety.NewChecker(t, dirs...)
	f.writeConfig(s)
	if s.beforeStart != nil {
		s.beforeStart(f)
	}

	f.StartAll()
	f.WaitReady()
	if !s.anyLord {
		f.awaitLord(f.Nodes[0])
	}
	return f
}

// writeConfig writes the configuration file and computes the expected heartbeats.
func (f *faultCluster) writeConfig(s clusterSetup) {
	children := 20
	if s.manyChildren && harness.IsLong(f.T) {
		children = 200
	}
	if s.run == nil && s.want == nil {
		s.run = []string{"plain", "no-term", "orphan", "orphan-pipe", "flood", fmt.Sprintf("children %d", children)}
		f.want = map[string]int{"+orphan": 1, "+orphan-pipe": 1, "+child": children}
	}

	if f.want == nil {
		f.want = map[string]int{}
	}
	ini := "[cohort]\ndaemons-stop-grace = 500ms\nlegion-timing = l stop-grace=500ms\ncache2 = name=c,items=100000,blocksize=64K\n" + s.ini

	for _, run := range s.run {
		kind, _, _ := strings.Cut(run, " ")
		f.want[kind] = 1
		ini += "legion-attach-daemon = l BEATD " + run + "\n"
	}
	harness.WriteFile(f.T, f.File, strings.ReplaceAll(ini, "BEATD", harness.Beatd+" "+f.checker.Path))
}

// awaitLord waits until p is lord of the newest epoch and all expected daemons write heartbeats. It returns the epoch.
func (f *faultCluster) awaitLord(p *harness.Node) uint64 {
	f.T.Helper()
	var epoch uint64
	harness.WaitUntil(f.T, p.Name+" is lord and runs all daemons", func() bool {
		s, ok := f.checker.LatestStatus(p.Name, heartbeat.Now()-time.Second)
		if !ok || len(s.Legions) == 0 || !s.Legions[0].IsLord {
			return false
		}
		epoch = s.Legions[0].Epoch
		newest, _ := f.checker.NewestEpoch()
		return newest == epoch && f.allDaemonsRun(epoch)
	})
	return epoch
}

// allDaemonsRun reports whether all expected daemons of the epoch are writing heartbeats.
func (f *faultCluster) allDaemonsRun(epoch uint64) bool {
	got := f.checker.ActiveByKind(epoch)
	for kind, n := range f.want {
		if got[kind] < n {
			return false
		}
	}
	return true
}

// awaitNextEpoch waits for a heartbeat from an epoch greater than after, and returns that epoch and its first heartbeat
// time.
func (f *faultCluster) awaitNextEpoch(after uint64) (epoch uint64, start time.Duration) {
	f.T.Helper()
	harness.WaitUntil(f.T, fmt.Sprintf("daemons of an epoch after %d", after), func() bool {
		epoch, start = f.checker.NewestEpoch()
		return epoch > after
	})
	return epoch, start
}

// harmlessStall is the longest machine stall that a lease must survive. A renewal takes about six such work periods in
// sequence, across three processes.
const harmlessStall = 200 * time.Millisecond

// checkEpochUnchanged reports whether epoch is still the newest. A change fails the test unless the machine stalled
// since at, in which case it is only logged.
func (f *faultCluster) checkEpochUnchanged(epoch uint64, at time.Duration) bool {
	f.T.Helper()
	now, _ := f.checker.NewestEpoch()
	if now == epoch {
		return true
	}
	stall := safety.LongestStall(at, heartbeat.Now())
	if stall > harmlessStall {
		f.T.Logf("epoch %d replaced %d during a machine stall of %v", now, epoch, stall)
	} else {
		f.T.Errorf("epoch changed to %d, want %d; the longest machine stall was %v", now, epoch, stall)
	}
	return false
}

// guardianPID waits for the node's legion guardian and returns its PID.
func (f *faultCluster) guardianPID(p *harness.Node) int {
	f.T.Helper()
	guardian := 0
	harness.WaitUntil(f.T, p.Name+" has a guardian", func() bool {
		for _, pid := range reaper.Children(p.Cmd.Process.Pid) {
			line, _ := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/cmdline")
			if bytes.HasPrefix(line, []byte("cohort-guardian\x00l\x00")) {
				guardian = pid
			}
		}
		return guardian != 0
	})
	return guardian
}

// inPIDNamespace reports whether the daemons of an epoch run in their own PID namespace.
func (f *faultCluster) inPIDNamespace(epoch uint64) bool {
	for _, s := range f.checker.Board.Spans() {
		if s.Epoch != epoch {
			continue
		}
		status, err := os.ReadFile("/proc/" + strconv.Itoa(s.PID) + "/status")
		if _, rest, ok := strings.Cut(string(status), "\nNSpid:"); err == nil && ok {
			line, _, _ := strings.Cut(rest, "\n")
			return len(strings.Fields(line)) > 1
		}
	}
	return false
}

func (f *faultCluster) sendSignal(sig syscall.Signal, pids ...int) {
	for _, pid := range pids {
		if err := syscall.Kill(pid, sig); err != nil && err != syscall.ESRCH {
			f.T.Errorf("signal %v to %d: %v", sig, pid, err)
		}
	}
}

// stopAndVerify stops all nodes and reports every violation that the checker found. If paused is set, paused processes
// may have coexisted with another epoch. Active overlaps shorter than resumeGrace are tolerated. The epochs in except
// are ignored, because the caller checks them separately.
func (f *faultCluster) stopAndVerify(paused bool, resumeGrace time.Duration, except ...uint64) safety.Report {
	f.T.Helper()
	for _, p := range slices.Backward(f.Nodes) {
		if p.Running() {
			p.Stop()
		}
	}

	if left := f.checker.Survivors(); len(left) > 0 {
		f.T.Errorf("%d daemon processes survived the shutdown of all nodes: %v", len(left), safety.SortProcesses(left))
	}
	if left := f.Processes(); len(left) > 0 {
		f.T.Errorf("processes left after all nodes stopped: %v", left)
	}

	f.checker.StopPolling()
	v := f.checker.Report(except...)
	for _, w := range v.Violations {
		if strings.HasPrefix(w, "two epochs were active") && v.ActiveOverlap.Length() < resumeGrace {
			continue
		}
		f.T.Error(w)
	}

	if !paused {
		for _, w := range v.PausedViolations {
			f.T.Error(w)
		}
	}
	return v
}

// cacheOp runs one cache operation on a node.
func (f *faultCluster) cacheOp(p *harness.Node, verb, key string) (api.CacheResponse, error) {
	return p.Cache(api.CacheRequest{Verb: verb, Key: key})
}
