//go:build integration

package e2e

import (
	"bytes"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/e2e/heartbeat"
)

// faultCluster is a three-node cluster for fault injection, observed by a safetyChecker. It has one legion, "l", in
// which n1 has the highest valor. By default the lord runs every kind of beatd daemon.
type faultCluster struct {
	*testCluster
	checker *safetyChecker
	network *virtualNetwork // nil means the host network
	want    map[string]int  // processes expected to write heartbeats on the lord, by kind
}

// clusterSetup holds the options of a faultCluster.
type clusterSetup struct {
	virtualNetwork bool                  // connect the nodes through a virtualNetwork
	run            []string              // beatd arguments for each daemon, kind first; replaces the default daemons
	ini            string                // extra configuration; BEATD expands to the beatd command and its board
	want           map[string]int        // expected heartbeats by kind, if run does not imply them
	args           func(i int) []string  // extra command-line options for node i
	disks          []string              // parent of each data directory; by default they are in memory
	beforeStart    func(f *faultCluster) // runs before the nodes start

	manyChildren bool // with the long tag, run 200 child processes instead of 20
	anyLord      bool // do not wait for n1 to become lord
}

// manyChildrenMu serializes tests that run 200 child processes. Two at once starve the nodes of CPU, so leases expire.
var manyChildrenMu sync.Mutex

func newFaultCluster(t *testing.T, s clusterSetup) *faultCluster {
	t.Helper()
	if s.manyChildren && isLong(t) {
		manyChildrenMu.Lock()
		t.Cleanup(manyChildrenMu.Unlock)
	}

	memory := memoryDir(t) // created first, so that it is removed last
	f := &faultCluster{want: maps.Clone(s.want)}
	f.testCluster = newTestCluster(t, 3, "", func(i int) []string {
		args := []string{"--legion", fmt.Sprintf("l %d bf-cbc:abc", 30-10*i), "--legion-preempt-delay", "l 0"}
		if s.args != nil {
			args = append(args, s.args(i)...)
		}
		return args
	})

	var dirs []string
	for i, p := range f.nodes {
		p.http = ""
		p.data = filepath.Join(memory, p.name)
		if s.disks != nil {
			p.data = filepath.Join(s.disks[i], p.name)
		}
		dirs = append(dirs, p.data)
	}

	if s.virtualNetwork {
		f.network = newVirtualNetwork(t, len(f.nodes))
		for i, p := range f.nodes {
			p.port, p.gossip = f.network.ports[i], f.network.ports[i].addr.String()+":7400"
		}
	}

	f.checker = newSafetyChecker(t, dirs...)
	f.writeConfig(s)
	if s.beforeStart != nil {
		s.beforeStart(f)
	}

	f.startAll()
	f.awaitReady()
	if !s.anyLord {
		f.awaitLord(f.nodes[0])
	}
	return f
}

// writeConfig writes the configuration file and computes the expected heartbeats.
func (f *faultCluster) writeConfig(s clusterSetup) {
	children := 20
	if s.manyChildren && isLong(f.t) {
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
	writeFile(f.t, f.file, strings.ReplaceAll(ini, "BEATD", beatd+" "+f.checker.path))
}

// awaitLord waits until p is lord of the newest epoch and all expected daemons write heartbeats. It returns the epoch.
func (f *faultCluster) awaitLord(p *nodeProcess) uint64 {
	f.t.Helper()
	var epoch uint64
	waitUntil(f.t, p.name+" is lord and runs all daemons", func() bool {
		s, ok := f.checker.latestStatus(p.name, heartbeat.Now()-time.Second)
		if !ok || len(s.Legions) == 0 || !s.Legions[0].IsLord {
			return false
		}
		epoch = s.Legions[0].Epoch
		newest, _ := f.checker.newestEpoch()
		return newest == epoch && f.allDaemonsRun(epoch)
	})
	return epoch
}

// allDaemonsRun reports whether all expected daemons of the epoch are writing heartbeats.
func (f *faultCluster) allDaemonsRun(epoch uint64) bool {
	got := f.checker.activeByKind(epoch)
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
	f.t.Helper()
	waitUntil(f.t, fmt.Sprintf("daemons of an epoch after %d", after), func() bool {
		epoch, start = f.checker.newestEpoch()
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
	f.t.Helper()
	now, _ := f.checker.newestEpoch()
	if now == epoch {
		return true
	}
	stall := longestStall(at, heartbeat.Now())
	if stall > harmlessStall {
		f.t.Logf("epoch %d replaced %d during a machine stall of %v", now, epoch, stall)
	} else {
		f.t.Errorf("epoch changed to %d, want %d; the longest machine stall was %v", now, epoch, stall)
	}
	return false
}

// guardianPID waits for the node's legion guardian and returns its PID.
func (f *faultCluster) guardianPID(p *nodeProcess) int {
	f.t.Helper()
	guardian := 0
	waitUntil(f.t, p.name+" has a guardian", func() bool {
		for _, pid := range childrenOf(p.cmd.Process.Pid) {
			line, _ := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/cmdline")
			if bytes.HasPrefix(line, []byte("cohort-guardian\x00l\x00")) {
				guardian = pid
			}
		}
		return guardian != 0
	})
	return guardian
}

func childrenOf(parent int) []int {
	stats, _ := filepath.Glob("/proc/[0-9]*/stat")
	var out []int
	for _, path := range stats {
		b, err := os.ReadFile(path)
		if err != nil {
			continue
		}

		fields := bytes.Fields(b[bytes.LastIndexByte(b, ')')+1:])
		if ppid, _ := strconv.Atoi(string(fields[1])); ppid == parent {
			pid, _ := strconv.Atoi(filepath.Base(filepath.Dir(path)))
			out = append(out, pid)
		}
	}
	return out
}

// processTree returns the PIDs of root and all its descendants.
func processTree(root int) []int {
	out := []int{root}
	for i := 0; i < len(out); i++ {
		out = append(out, childrenOf(out[i])...)
	}
	return out
}

// inPIDNamespace reports whether the daemons of an epoch run in their own PID namespace.
func (f *faultCluster) inPIDNamespace(epoch uint64) bool {
	for _, s := range f.checker.board.Spans() {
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
			f.t.Errorf("signal %v to %d: %v", sig, pid, err)
		}
	}
}

// stopAndVerify stops all nodes and reports every violation that the checker found. If paused is set, paused processes
// may have coexisted with another epoch. Active overlaps shorter than resumeGrace are tolerated. The epochs in except
// are ignored, because the caller checks them separately.
func (f *faultCluster) stopAndVerify(paused bool, resumeGrace time.Duration, except ...uint64) safetyReport {
	f.t.Helper()
	for _, p := range slices.Backward(f.nodes) {
		if p.running() {
			p.stop()
		}
	}

	if left := f.checker.survivors(); len(left) > 0 {
		f.t.Errorf("%d daemon processes survived the shutdown of all nodes: %v", len(left), sortProcesses(left))
	}
	if left := f.processes(); len(left) > 0 {
		f.t.Errorf("processes left after all nodes stopped: %v", left)
	}

	f.checker.stopPolling()
	v := f.checker.report(except...)
	for _, w := range v.violations {
		if strings.HasPrefix(w, "two epochs were active") && v.activeOverlap.Length() < resumeGrace {
			continue
		}
		f.t.Error(w)
	}

	if !paused {
		for _, w := range v.pausedViolations {
			f.t.Error(w)
		}
	}
	return v
}

// cacheOp runs one cache operation on a node.
func (f *faultCluster) cacheOp(p *nodeProcess, verb, key string) (api.CacheResponse, error) {
	return p.cache(api.CacheRequest{Verb: verb, Key: key})
}
