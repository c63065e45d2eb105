//go:build integration

package e2e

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
	"github.com/cohortd/cohort/internal/testenv"
)

// faultScenario describes a fault that is injected into the lord, n1, and the expected outcome.
type trouble struct {
	name  string
	short bool   // also runs without the long build tag
	there string // how long daemons of two lords overlapped in the same scenario on uWSGI
	setup setup
	first func(f *field)               // optional; runs before the initial lord is recorded
	blow  func(f *field) (heal func()) // injects the fault; heal may be nil
	most  bound                        // limit until daemons of a new epoch run; zero means no failover is required
	same  bool                         // the epoch must not change
	hold  time.Duration                // time until the fault is healed; default 20 s. Short runs heal soon after the failover

	// Exceptions to the no-overlap guarantee. With paused set, paused daemons may coexist with those of a new epoch and
	// may run for resumeGrace after they resume. Orphans outside a PID namespace, which no process is left to kill, may
	// run until orphanLimit after the fault is healed.
	still  bool
	thawed time.Duration
	orphan bound
}

var troubles = []trouble{
	{name: "node killed", short: true, setup: crowded, blow: killNode, most: afterTicket},
	{name: "guardian killed", short: true, setup: crowded, blow: killGuardian, most: afterTicket},
	{name: "node and guardian killed", short: true, setup: crowded, blow: killBoth, most: afterLease, orphan: afterSweep},
	{name: "node and guardian killed, no pid namespace", short: true, setup: noSpace, blow: killBoth, most: afterLease, orphan: afterSweep},
	{name: "node killed and restarted immediately", short: true, blow: restartNode, most: afterStart},

	{name: "node stopped", short: true, setup: crowded, blow: stopNode, most: afterLease},
	{name: "guardian stopped", short: true, blow: stopGuardian, most: afterLease},
	{name: "guardian stopped, node partitioned", setup: wired, blow: both(stopGuardian, cutOff), most: afterLease},
	{name: "node and guardian stopped", short: true, blow: both(stopGuardian, stopNode), most: afterLease, orphan: afterSweep},
	{name: "node and guardian stopped, no pid namespace", setup: noSpace, blow: both(stopGuardian, stopNode), most: afterLease, orphan: afterSweep},
	{name: "node, guardian and daemons stopped", blow: stopAll, most: afterLease, still: true, thawed: thaw},
	{name: "frozen by cgroup v2", short: true, setup: groupV2, blow: freezeGroup("cgroup.freeze", "1", "0"), most: afterLease, still: true, thawed: thaw},
	{name: "frozen by cgroup v1", setup: groupV1, blow: freezeGroup("freezer.state", "FROZEN", "THAWED"), most: afterLease, still: true, thawed: thaw},

	{name: "full partition", short: true, setup: wired, blow: cutOff, most: afterLease},
	{name: "outbound packets dropped", short: true, setup: wired, blow: cutOneWay(0, 1), most: afterLease},
	{name: "inbound packets dropped", short: true, setup: wired, blow: cutOneWay(1, 0), most: afterOneWay},
	{name: "partition until after the soft deadline", setup: wired, blow: cutTooLong, most: afterLease},
	{name: "20 % of all packets lost", short: true, setup: wired, blow: everyLink(fault{lose: 0.2})},
	{name: "all packets delayed by 100 ms", short: true, setup: wired, blow: everyLink(fault{late: 100 * time.Millisecond}), same: true},

	{name: "boot clocks days apart, node killed", setup: otherClocks, blow: killNode, most: afterTicket},
	{name: "boot clocks days apart, node stopped", setup: otherClocks, blow: stopNode, most: afterLease},
}

// resumeGracePeriod is how long a paused daemon of an old epoch may keep writing heartbeats after it resumes.
const thaw = 50 * time.Millisecond

var (
	wired       = setup{wired: true}
	crowded     = setup{crowded: true}
	noSpace     = setup{ini: "daemon-pid-namespace = off\n"}
	groupV1     = setup{begin: func(f *field) { f.intoGroup("freezer") }}
	groupV2     = setup{begin: func(f *field) { f.intoGroup("cgroup2") }}
	otherClocks = setup{begin: daysApart}
)

// TestLordFaultsNeverOverlapEpochs injects machine and network faults into the lord while daemons of every kind run. It
// checks from their heartbeats that epochs never overlap and only increase, that no process is left at the end, and
// that failover meets its time limit.
func TestTroubles(t *testing.T) { runTroubles(t, troubles) }

func runTroubles(t *testing.T, all []trouble) {
	var mu sync.Mutex
	var table []string
	t.Cleanup(func() {
		slices.Sort(table)
		t.Logf("fault | failover time | downtime | overlap\n%s", strings.Join(table, "\n"))
	})
	for _, x := range all {
		t.Run(x.name, func(t *testing.T) {
			if !x.short && !long {
				t.Skip("long test; run make e2e")
			}
			t.Parallel()
			line := x.happens(t)
			if x.there != "" {
				line += " | uWSGI: " + x.there
			}
			mu.Lock()
			table = append(table, line)
			mu.Unlock()
		})
	}
}

// run executes the scenario and returns its row of the result table.
func (x trouble) happens(t *testing.T) string {
	f := newField(t, x.setup)
	lord := f.nodes[0]
	if x.first != nil {
		x.first(f)
	}
	old := f.rules(lord)
	isolated := f.isolated(old)
	if x.orphan.work > 0 && x.setup.ini != noSpace.ini && !isolated && mayIsolate() {
		t.Error("the daemons are not in their own PID namespace, although this machine supports one")
	}
	at := heartbeat.Now()
	heal := x.blow(f)
	old, _ = f.watch.newestBefore(at) // the epoch may have changed if the machine stalled
	began := time.Duration(0)
	if x.most.work > 0 {
		_, began = f.next(old)
		if took, most := began-at, x.most.during(at, began); took > most {
			t.Errorf("failover took %v on a machine %.1f times slower than idle, want at most %v", took, slowness(at, began), most)
		}
		if heal != nil {
			until(t, "all daemons of the new epoch run", func() bool {
				newest, _ := f.watch.newest()
				return f.runs(newest)
			})
		}
	}
	hold := cmp.Or(x.hold, 20*time.Second)
	switch {
	case heal == nil:
		hold = 0
	case long:
	case began > 0:
		hold = began - at + 2*time.Second
	default:
		hold = min(hold, 10*time.Second)
	}
	time.Sleep(hold - (heartbeat.Now() - at))       // keep the fault in place
	for x.same && !f.same(old, at) && !t.Failed() { // the machine stalled and the epoch changed; observe another full period
		at = heartbeat.Now()
		old, _ = f.watch.newest()
		time.Sleep(hold)
	}
	healed := heartbeat.Now()
	if heal != nil {
		heal()
	}
	f.rules(lord)
	var except []uint64
	if x.orphan.work > 0 && !isolated {
		last := max(f.watch.lastOf(old, heartbeat.Now()), healed) // the daemons may have exited earlier
		if most := x.orphan.during(healed, last); last > healed+most {
			t.Errorf("daemons of the old epoch ran until %v after the node recovered, want at most %v", last-healed, most)
		}
		except = append(except, old)
	}
	thawed := bound{work: x.thawed}
	if !isolated { // without a PID namespace the processes must be found before they can be killed
		thawed.work *= 4
	}
	v := f.finish(x.still, thawed.on(slowness(healed-time.Second, healed+time.Second)), except...)
	overlap := "0"
	switch {
	case v.acting.Length() > 0:
		overlap = "active " + v.acting.Length().Round(time.Millisecond).String()
	case x.still && v.living.Length() > 0:
		overlap = "0 (paused " + v.living.Length().Round(time.Millisecond).String() + ")"
	}
	if began == 0 {
		return fmt.Sprintf("%s | - | - | %s", x.name, overlap)
	}
	return fmt.Sprintf("%s | %v | %v | %s", x.name, (began - at).Round(10*time.Millisecond), (began - f.watch.lastOf(old, began)).Round(10*time.Millisecond), overlap)
}

// canCreatePIDNamespace reports whether this process may create PID namespaces.
func mayIsolate() bool {
	cmd := exec.Command(beatd) // without arguments it prints its usage and exits
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWPID}
	if err := cmd.Start(); err != nil {
		return false
	}
	_ = cmd.Wait() // the usage error is expected
	return true
}

func killNode(f *field) func() {
	f.nodes[0].kill()
	return f.nodes[0].start
}

func killGuardian(f *field) func() {
	f.send(syscall.SIGKILL, f.guardian(f.nodes[0]))
	return nil
}

func killBoth(f *field) func() {
	guardian := f.guardian(f.nodes[0])
	f.send(syscall.SIGKILL, f.nodes[0].cmd.Process.Pid, guardian)
	<-f.nodes[0].done
	return f.nodes[0].start
}

func restartNode(f *field) func() {
	f.nodes[0].kill()
	time.Sleep(100 * time.Millisecond) // restart while the old guardian is still stopping daemons
	f.nodes[0].start()
	return nil
}

func stopNode(f *field) func()     { return f.freeze(f.nodes[0].cmd.Process.Pid) }
func stopGuardian(f *field) func() { return f.freeze(f.guardian(f.nodes[0])) }
func stopAll(f *field) func()      { return f.freeze(tree(f.nodes[0].cmd.Process.Pid)...) }

func (f *field) freeze(pids ...int) func() {
	f.send(syscall.SIGSTOP, pids...)
	return func() { f.send(syscall.SIGCONT, pids...) }
}

func both(one, other func(f *field) func()) func(f *field) func() {
	return func(f *field) func() {
		heal, healOther := one(f), other(f)
		return func() { heal(); healOther() }
	}
}

var (
	lordOnly  = []int{0}
	theOthers = []int{1, 2}
	everybody = []int{0, 1, 2}
)

func cutOff(f *field) func() {
	f.wire.set(cut, lordOnly, theOthers)
	f.wire.set(cut, theOthers, lordOnly)
	return func() { f.wire.set(fault{}, everybody, everybody) }
}

// partitionPastSoftDeadline partitions the lord so that lease renewals resume after SIGTERM was sent but before the
// daemons that ignore it are killed.
func cutTooLong(f *field) func() {
	heal := cutOff(f)
	time.Sleep(4 * time.Second)
	heal()
	return nil
}

// partitionOneWay drops packets in one direction between the lord (0) and the other nodes (1).
func cutOneWay(from, to int) func(f *field) func() {
	ends := [][]int{lordOnly, theOthers}
	return func(f *field) func() {
		f.wire.set(cut, ends[from], ends[to])
		return func() { f.wire.set(fault{}, everybody, everybody) }
	}
}

func everyLink(x fault) func(f *field) func() {
	return func(f *field) func() {
		f.wire.set(x, everybody, everybody)
		return func() { f.wire.set(fault{}, everybody, everybody) }
	}
}

// offsetBootClocks runs n2 and n3 in time namespaces, so that each node's monotonic and boot clocks have a different
// origin, as on separate machines.
func daysApart(f *field) {
	testenv.Program(f.t, "unshare")
	for i, p := range f.nodes[1:] {
		p.under = []string{"unshare", "-T", "--boottime", strconv.Itoa((i + 1) * 86400), "--monotonic", strconv.Itoa((i + 1) * 40000)}
	}
}

// putLordInCgroup creates a cgroup for the lord in the hierarchy whose file system type or mount option is kind.
func (f *field) intoGroup(kind string) {
	mounts, err := os.ReadFile("/proc/self/mounts")
	if err != nil {
		f.t.Fatal(err)
	}
	for line := range strings.Lines(string(mounts)) {
		m := strings.Fields(line) // device, mount point, type, options
		if m[2] != kind && !(m[2] == "cgroup" && slices.Contains(strings.Split(m[3], ","), kind)) {
			continue
		}
		group := filepath.Join(m[1], fmt.Sprintf("e2e-%d-%d", os.Getpid(), time.Now().UnixNano()))
		if err := os.Mkdir(group, 0o755); err != nil {
			testenv.Missing(f.t, fmt.Sprintf("cannot create a cgroup: %v", err))
		}
		f.t.Cleanup(func() { removeGroup(group) })
		f.nodes[0].group = group
		return
	}
	testenv.Missing(f.t, "no "+kind+" hierarchy is mounted here")
}

// removeCgroup removes a cgroup and its descendants.
func removeGroup(dir string) {
	below, _ := filepath.Glob(dir + "/*/cgroup.procs")
	for _, path := range below {
		removeGroup(filepath.Dir(path))
	}
	_ = os.Remove(dir) // fails if processes remain, which the test has already reported
}

func freezeGroup(file, on, off string) func(f *field) func() {
	return func(f *field) func() {
		set := func(value string) {
			if err := os.WriteFile(filepath.Join(f.nodes[0].group, file), []byte(value), 0); err != nil {
				f.t.Fatal(err)
			}
		}
		set(on)
		return func() { set(off) }
	}
}
