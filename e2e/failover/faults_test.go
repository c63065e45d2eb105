//go:build integration

package failover

import (
	"cmp"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/cohortd/cohort/e2e/heartbeat"
	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/e2e/internal/reaper"
	"github.com/cohortd/cohort/e2e/internal/safety"
	"github.com/cohortd/cohort/e2e/internal/vnet"
	"github.com/cohortd/cohort/internal/testenv"
	"github.com/cohortd/cohort/internal/testenv/cgroup"
)

// faultScenario describes a fault that is injected into the lord, n1, and the expected outcome.
type faultScenario struct {
	name         string
	short        bool   // also runs without the long build tag
	uwsgiOverlap string // how long daemons of two lords overlapped in the same scenario on uWSGI
	setup        clusterSetup
	prepare      func(f *faultCluster)               // optional; runs before the initial lord is recorded
	inject       func(f *faultCluster) (heal func()) // injects the fault; heal may be nil
	maxFailover  safety.TimeBound                    // limit until daemons of a new epoch run; zero means no failover is required
	keepsEpoch   bool                                // the epoch must not change
	duration     time.Duration                       // time until the fault is healed; default 20 s. Short runs heal soon after the failover

	// Exceptions to the no-overlap guarantee. With paused set, paused daemons may coexist with those of a new epoch and
	// may run for resumeGrace after they resume. Orphans outside a PID namespace, which no process is left to kill, may
	// run until orphanLimit after the fault is healed.
	paused      bool
	resumeGrace time.Duration
	orphanLimit safety.TimeBound
}

var faultScenarios = []faultScenario{
	{name: "node killed", short: true, setup: manyChildrenSetup, inject: killNode, maxFailover: safety.ReleaseFailoverBound},
	{name: "guardian killed", short: true, setup: manyChildrenSetup, inject: killGuardian, maxFailover: safety.ReleaseFailoverBound},
	{name: "node and guardian killed", short: true, setup: manyChildrenSetup, inject: killNodeAndGuardian, maxFailover: safety.LeaseFailoverBound, orphanLimit: safety.SweepBound},
	{name: "node and guardian killed, no pid namespace", short: true, setup: noPIDNamespaceSetup, inject: killNodeAndGuardian, maxFailover: safety.LeaseFailoverBound, orphanLimit: safety.SweepBound},
	{name: "node killed and restarted immediately", short: true, inject: restartNode, maxFailover: safety.RestartFailoverBound},

	{name: "node stopped", short: true, setup: manyChildrenSetup, inject: stopNode, maxFailover: safety.LeaseFailoverBound},
	{name: "guardian stopped", short: true, inject: stopGuardian, maxFailover: safety.LeaseFailoverBound},
	{name: "guardian stopped, node partitioned", setup: virtualNetworkSetup, inject: combineFaults(stopGuardian, partitionLord), maxFailover: safety.LeaseFailoverBound},
	{name: "node and guardian stopped", short: true, inject: combineFaults(stopGuardian, stopNode), maxFailover: safety.LeaseFailoverBound, orphanLimit: safety.SweepBound},
	{name: "node and guardian stopped, no pid namespace", setup: noPIDNamespaceSetup, inject: combineFaults(stopGuardian, stopNode), maxFailover: safety.LeaseFailoverBound, orphanLimit: safety.SweepBound},
	{name: "node, guardian and daemons stopped", inject: stopAll, maxFailover: safety.LeaseFailoverBound, paused: true, resumeGrace: resumeGracePeriod},
	{name: "frozen by cgroup v2", short: true, setup: cgroupV2Setup, inject: freezeCgroup("cgroup.freeze", "1", "0"), maxFailover: safety.LeaseFailoverBound, paused: true, resumeGrace: resumeGracePeriod},
	{name: "frozen by cgroup v1", setup: cgroupV1Setup, inject: freezeCgroup("freezer.state", "FROZEN", "THAWED"), maxFailover: safety.LeaseFailoverBound, paused: true, resumeGrace: resumeGracePeriod},

	{name: "full partition", short: true, setup: virtualNetworkSetup, inject: partitionLord, maxFailover: safety.LeaseFailoverBound},
	{name: "outbound packets dropped", short: true, setup: virtualNetworkSetup, inject: partitionOneWay(0, 1), maxFailover: safety.LeaseFailoverBound},
	{name: "inbound packets dropped", short: true, setup: virtualNetworkSetup, inject: partitionOneWay(1, 0), maxFailover: safety.OneWayFailoverBound},
	{name: "partition until after the soft deadline", setup: virtualNetworkSetup, inject: partitionPastSoftDeadline, maxFailover: safety.LeaseFailoverBound},
	{name: "20 % of all packets lost", short: true, setup: virtualNetworkSetup, inject: degradeAllLinks(vnet.LinkFault{Loss: 0.2})},
	{name: "all packets delayed by 100 ms", short: true, setup: virtualNetworkSetup, inject: degradeAllLinks(vnet.LinkFault{Delay: 100 * time.Millisecond}), keepsEpoch: true},

	{name: "boot clocks days apart, node killed", setup: bootClockSetup, inject: killNode, maxFailover: safety.ReleaseFailoverBound},
	{name: "boot clocks days apart, node stopped", setup: bootClockSetup, inject: stopNode, maxFailover: safety.LeaseFailoverBound},
}

// resumeGracePeriod is how long a paused daemon of an old epoch may keep writing heartbeats after it resumes.
const resumeGracePeriod = 50 * time.Millisecond

var (
	virtualNetworkSetup = clusterSetup{virtualNetwork: true}
	manyChildrenSetup   = clusterSetup{manyChildren: true}
	noPIDNamespaceSetup = clusterSetup{ini: "daemon-pid-namespace = off\n"}
	cgroupV1Setup       = clusterSetup{beforeStart: func(f *faultCluster) { f.putLordInCgroup("freezer") }}
	cgroupV2Setup       = clusterSetup{beforeStart: func(f *faultCluster) { f.putLordInCgroup("cgroup2") }}
	bootClockSetup      = clusterSetup{beforeStart: offsetBootClocks}
)

// TestLordFaultsNeverOverlapEpochs injects machine and network faults into the lord while daemons of every kind run. It
// checks from their heartbeats that epochs never overlap and only increase, that no process is left at the end, and
// that failover meets its time limit.
func TestLordFaultsNeverOverlapEpochs(t *testing.T) { runFaultScenarios(t, faultScenarios) }

func runFaultScenarios(t *testing.T, all []faultScenario) {
	var mu sync.Mutex
	var table []string
	t.Cleanup(func() {
		slices.Sort(table)
		t.Logf("fault | failover time | downtime | overlap\n%s", strings.Join(table, "\n"))
	})

	for _, x := range all {
		t.Run(x.name, func(t *testing.T) {
			if !x.short && !harness.IsLong(t) {
				t.Skip("long test; run make e2e")
			}

			// 200 child processes beside another cluster starve the nodes of CPU, so that leases expire.
			if alone := x.setup.manyChildren && harness.IsLong(t); !alone {
				t.Parallel()
			}

			line := x.run(t)
			if x.uwsgiOverlap != "" {
				line += " | uWSGI: " + x.uwsgiOverlap
			}

			mu.Lock()
			table = append(table, line)
			mu.Unlock()
		})
	}
}

// run executes the scenario and returns its row of the result table.
func (s faultScenario) run(t *testing.T) string {
	f := newFaultCluster(t, s.setup)
	lord := f.Nodes[0]
	if s.prepare != nil {
		s.prepare(f)
	}

	old := f.awaitLord(lord)
	isolated := f.inPIDNamespace(old)
	if s.orphanLimit.Work > 0 && s.setup.ini != noPIDNamespaceSetup.ini && !isolated && canCreatePIDNamespace() {
		t.Error("the daemons are not in their own PID namespace, although this machine supports one")
	}

	at := heartbeat.Now()
	heal := s.inject(f)
	at = max(at, f.faultStart)
	old, _ = f.checker.NewestEpochAt(at) // the epoch may have changed if the machine stalled
	start := time.Duration(0)
	if s.maxFailover.Work > 0 {
		_, start = f.awaitNextEpoch(old)
		limit := min(s.maxFailover.During(at, start), s.maxFailover.Max())
		if took := start - at; took > limit {
			t.Errorf("failover took %v on a machine %.1f times slower than idle, want at most %v", took, safety.Slowdown(at, start), limit)
		}

		if heal != nil {
			harness.WaitUntil(t, "all daemons of the new epoch run", func() bool {
				newest, _ := f.checker.NewestEpoch()
				return f.allDaemonsRun(newest)
			})
		}
	}

	duration := cmp.Or(s.duration, 20*time.Second)
	switch {
	case heal == nil:
		duration = 0
	case harness.IsLong(t):
	case start > 0:
		duration = start - at + 2*time.Second
	default:
		duration = min(duration, 10*time.Second)
	}

	time.Sleep(duration - (heartbeat.Now() - at))                        // keep the fault in place
	for s.keepsEpoch && !f.checkEpochUnchanged(old, at) && !t.Failed() { // the machine stalled and the epoch changed; observe another full period
		at = heartbeat.Now()
		old, _ = f.checker.NewestEpoch()
		time.Sleep(duration)
	}

	healed := heartbeat.Now()
	if heal != nil {
		heal()
	}
	f.awaitLord(lord)

	var except []uint64
	if s.orphanLimit.Work > 0 && !isolated {
		last := max(f.checker.LastHeartbeat(old, heartbeat.Now()), healed) // the daemons may have exited earlier
		if limit := s.orphanLimit.During(healed, last); last > healed+limit {
			t.Errorf("daemons of the old epoch ran until %v after the node recovered, want at most %v", last-healed, limit)
		}
		except = append(except, old)
	}

	resumeGrace := safety.TimeBound{Work: s.resumeGrace}
	if !isolated { // without a PID namespace the processes must be found before they can be killed
		resumeGrace.Work *= 4
	}
	v := f.stopAndVerify(s.paused, resumeGrace.Scaled(safety.Slowdown(healed-time.Second, healed+time.Second)), except...)
	overlap := "0"

	switch {
	case v.ActiveOverlap.Length() > 0:
		overlap = "active " + v.ActiveOverlap.Length().Round(time.Millisecond).String()
	case s.paused && v.LifetimeOverlap.Length() > 0:
		overlap = "0 (paused " + v.LifetimeOverlap.Length().Round(time.Millisecond).String() + ")"
	}

	if start == 0 {
		return fmt.Sprintf("%s | - | - | %s", s.name, overlap)
	}
	return fmt.Sprintf("%s | %v | %v | %s", s.name, (start - at).Round(10*time.Millisecond), (start - f.checker.LastHeartbeat(old, start)).Round(10*time.Millisecond), overlap)
}

// canCreatePIDNamespace reports whether this process may create PID namespaces.
func canCreatePIDNamespace() bool {
	cmd := exec.Command(harness.Beatd) // without arguments it prints its usage and exits
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWPID}
	if err := cmd.Start(); err != nil {
		return false
	}
	_ = cmd.Wait() // the usage error is expected
	return true
}

// markFaultStart records that the fault begins now, unless a part of it already has. A fault calls it after its
// preparation, which is not failover time: the search for a PID reads all of /proc, and is slow on a busy machine.
func (f *faultCluster) markFaultStart() {
	if f.faultStart == 0 {
		f.faultStart = heartbeat.Now()
	}
}

func killNode(f *faultCluster) func() {
	f.Nodes[0].Kill()
	return f.Nodes[0].Start
}

func killGuardian(f *faultCluster) func() {
	guardian := f.guardianPID(f.Nodes[0])
	f.markFaultStart()
	f.sendSignal(syscall.SIGKILL, guardian)
	return nil
}

func killNodeAndGuardian(f *faultCluster) func() {
	guardian := f.guardianPID(f.Nodes[0])
	f.markFaultStart()
	f.sendSignal(syscall.SIGKILL, f.Nodes[0].Cmd.Process.Pid, guardian)
	<-f.Nodes[0].Done
	return f.Nodes[0].Start
}

func restartNode(f *faultCluster) func() {
	f.Nodes[0].Kill()
	time.Sleep(100 * time.Millisecond) // restart while the old guardian is still stopping daemons
	f.Nodes[0].Start()
	return nil
}

func stopNode(f *faultCluster) func()     { return f.freeze(f.Nodes[0].Cmd.Process.Pid) }
func stopGuardian(f *faultCluster) func() { return f.freeze(f.guardianPID(f.Nodes[0])) }

func stopAll(f *faultCluster) func() {
	return f.freeze(reaper.ProcessTree(f.Nodes[0].Cmd.Process.Pid)...)
}

func (f *faultCluster) freeze(pids ...int) func() {
	f.markFaultStart()
	f.sendSignal(syscall.SIGSTOP, pids...)
	return func() { f.sendSignal(syscall.SIGCONT, pids...) }
}

func combineFaults(one, other func(f *faultCluster) func()) func(f *faultCluster) func() {
	return func(f *faultCluster) func() {
		heal, healOther := one(f), other(f)
		return func() { heal(); healOther() }
	}
}

var (
	lordOnly   = []int{0}
	nonLords   = []int{1, 2}
	allIndexes = []int{0, 1, 2}
)

func partitionLord(f *faultCluster) func() {
	f.network.SetFault(vnet.DropAll, lordOnly, nonLords)
	f.network.SetFault(vnet.DropAll, nonLords, lordOnly)
	return func() { f.network.SetFault(vnet.LinkFault{}, allIndexes, allIndexes) }
}

// partitionPastSoftDeadline partitions the lord so that lease renewals resume after SIGTERM was sent but before the
// daemons that ignore it are killed.
func partitionPastSoftDeadline(f *faultCluster) func() {
	heal := partitionLord(f)
	time.Sleep(4 * time.Second)
	heal()
	return nil
}

// partitionOneWay drops packets in one direction between the lord (0) and the other nodes (1).
func partitionOneWay(from, to int) func(f *faultCluster) func() {
	ends := [][]int{lordOnly, nonLords}
	return func(f *faultCluster) func() {
		f.network.SetFault(vnet.DropAll, ends[from], ends[to])
		return func() { f.network.SetFault(vnet.LinkFault{}, allIndexes, allIndexes) }
	}
}

func degradeAllLinks(x vnet.LinkFault) func(f *faultCluster) func() {
	return func(f *faultCluster) func() {
		f.network.SetFault(x, allIndexes, allIndexes)
		return func() { f.network.SetFault(vnet.LinkFault{}, allIndexes, allIndexes) }
	}
}

// offsetBootClocks runs n2 and n3 in time namespaces, so that each node's monotonic and boot clocks have a different
// origin, as on separate machines.
func offsetBootClocks(f *faultCluster) {
	testenv.RequireProgram(f.T, "unshare")
	for i, p := range f.Nodes[1:] {
		p.Wrapper = []string{"unshare", "-T", "--boottime", strconv.Itoa((i + 1) * 86400), "--monotonic", strconv.Itoa((i + 1) * 40000)}
	}
}

// putLordInCgroup creates a cgroup for the lord in the hierarchy whose file system type or mount option is kind.
func (f *faultCluster) putLordInCgroup(kind string) {
	mounts, err := os.ReadFile("/proc/self/mounts")
	if err != nil {
		f.T.Fatal(err)
	}

	for line := range strings.Lines(string(mounts)) {
		m := strings.Fields(line) // device, mount point, type, options
		if m[2] != kind && !(m[2] == "cgroup" && slices.Contains(strings.Split(m[3], ","), kind)) {
			continue
		}
		group := filepath.Join(m[1], fmt.Sprintf("e2e-%d-%d", os.Getpid(), time.Now().UnixNano()))
		if err := os.Mkdir(group, 0o755); err != nil {
			testenv.SkipOrFail(f.T, fmt.Sprintf("cannot create a cgroup: %v", err))
		}
		f.T.Cleanup(func() { cgroup.Remove(group) })
		f.Nodes[0].Cgroup = group
		return
	}
	f.T.Skip("no " + kind + " hierarchy is mounted here") // also in CI, because a host may have only one version of cgroups
}

func freezeCgroup(file, on, off string) func(f *faultCluster) func() {
	return func(f *faultCluster) func() {
		set := func(value string) {
			if err := os.WriteFile(filepath.Join(f.Nodes[0].Cgroup, file), []byte(value), 0); err != nil {
				f.T.Fatal(err)
			}
		}
		reaper.OnAbort(f.T, fmt.Sprintf("echo %s >%q", off, filepath.Join(f.Nodes[0].Cgroup, file)))
		set(on)
		return func() { set(off) }
	}
}
