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

// trouble is something that happens to the lord, n1.
type trouble struct {
	name  string
	short bool   // tested without `make e2e` too
	there string // how long daemons of two lords lived when it was done to uWSGI
	setup setup
	first func(f *field)               // before it is looked at who rules
	blow  func(f *field) (heal func()) // heal may be nil
	most  bound                        // until daemons of another epoch run; none: nothing is asked
	same  bool                         // no other epoch may begin
	hold  time.Duration                // from the blow until it is healed; 20 s. The short form heals once others rule

	// What the promise excepts: programs that stand still may live beside others, and act for a moment when they go on;
	// programs outside of a pid namespace that nobody is left to end go on until this long after it was healed.
	still  bool
	thawed time.Duration
	orphan bound
}

var troubles = []trouble{
	{name: "node killed", short: true, setup: crowded, blow: killNode, most: afterTicket},
	{name: "guardian killed", short: true, setup: crowded, blow: killGuardian, most: afterTicket},
	{name: "node and guardian killed", short: true, setup: crowded, blow: killBoth, most: afterLease, orphan: afterSweep},
	{name: "node and guardian killed, no pid namespace", short: true, setup: noSpace, blow: killBoth, most: afterLease, orphan: afterSweep},
	{name: "node killed and started at once", short: true, blow: restartNode, most: afterStart},

	{name: "node stopped", short: true, setup: crowded, blow: stopNode, most: afterLease},
	{name: "guardian stopped", short: true, blow: stopGuardian, most: afterLease},
	{name: "guardian stopped, node cut off", setup: wired, blow: both(stopGuardian, cutOff), most: afterLease},
	{name: "node and guardian stopped", short: true, blow: both(stopGuardian, stopNode), most: afterLease, orphan: afterSweep},
	{name: "node and guardian stopped, no pid namespace", setup: noSpace, blow: both(stopGuardian, stopNode), most: afterLease, orphan: afterSweep},
	{name: "node, guardian and daemons stopped", blow: stopAll, most: afterLease, still: true, thawed: thaw},
	{name: "frozen by cgroup v2", short: true, setup: groupV2, blow: freezeGroup("cgroup.freeze", "1", "0"), most: afterLease, still: true, thawed: thaw},
	{name: "frozen by cgroup v1", setup: groupV1, blow: freezeGroup("freezer.state", "FROZEN", "THAWED"), most: afterLease, still: true, thawed: thaw},

	{name: "cut off", short: true, setup: wired, blow: cutOff, most: afterLease},
	{name: "hears all, nobody hears it", short: true, setup: wired, blow: cutOneWay(0, 1), most: afterLease},
	{name: "hears nobody, all hear it", short: true, setup: wired, blow: cutOneWay(1, 0), most: afterOneWay},
	{name: "cut until after the soft deadline", setup: wired, blow: cutTooLong, most: afterLease},
	{name: "20 % of all packets lost", short: true, setup: wired, blow: everyLink(fault{lose: 0.2})},
	{name: "all packets 100 ms late", short: true, setup: wired, blow: everyLink(fault{late: 100 * time.Millisecond}), same: true},

	{name: "boot clocks days apart, node killed", setup: otherClocks, blow: killNode, most: afterTicket},
	{name: "boot clocks days apart, node stopped", setup: otherClocks, blow: stopNode, most: afterLease},
}

// thaw is from when all go on to the last beat of what must not.
const thaw = 50 * time.Millisecond

var (
	wired       = setup{wired: true}
	crowded     = setup{crowded: true}
	noSpace     = setup{ini: "daemon-pid-namespace = off\n"}
	groupV1     = setup{begin: func(f *field) { f.intoGroup("freezer") }}
	groupV2     = setup{begin: func(f *field) { f.intoGroup("cgroup2") }}
	otherClocks = setup{begin: daysApart}
)

// TestTroubles does to the lord what happens to machines, with daemons of every kind running, and looks at their beats:
// no two epochs at once, epochs that grow, nothing left in the end, and another lord within its time.
func TestTroubles(t *testing.T) { runTroubles(t, troubles) }

func runTroubles(t *testing.T, all []trouble) {
	var mu sync.Mutex
	var table []string
	t.Cleanup(func() {
		slices.Sort(table)
		t.Logf("what was done to the lord | next epoch's daemons after | nothing ran for | overlap\n%s", strings.Join(table, "\n"))
	})
	for _, x := range all {
		t.Run(x.name, func(t *testing.T) {
			if !x.short && !long {
				t.Skip("long: make e2e")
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

// happens gives a line for the table.
func (x trouble) happens(t *testing.T) string {
	f := newField(t, x.setup)
	lord := f.nodes[0]
	if x.first != nil {
		x.first(f)
	}
	old := f.rules(lord)
	isolated := f.isolated(old)
	if x.orphan.work > 0 && x.setup.ini != noSpace.ini && !isolated && mayIsolate() {
		t.Error("the daemons are not in a pid namespace of their own, although one can be made here")
	}
	at := heartbeat.Now()
	heal := x.blow(f)
	old, _ = f.watch.newestBefore(at) // on a machine that stood still it may not be the same any more
	began := time.Duration(0)
	if x.most.work > 0 {
		_, began = f.next(old)
		if took, most := began-at, x.most.during(at, began); took > most {
			t.Errorf("the next daemons ran after %v on a machine %.1f times slower than idle, want at most %v", took, slowness(at, began), most)
		}
		if heal != nil {
			until(t, "everything runs", func() bool {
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
	time.Sleep(hold - (heartbeat.Now() - at))       // part of what is done to it
	for x.same && !f.same(old, at) && !t.Failed() { // the machine stood still: it has to hold for as long another time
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
		last := max(f.watch.lastOf(old, heartbeat.Now()), healed) // they may have ended before
		if most := x.orphan.during(healed, last); last > healed+most {
			t.Errorf("daemons of the old epoch beat until %v after the node was back, want at most %v", last-healed, most)
		}
		except = append(except, old)
	}
	thawed := bound{work: x.thawed}
	if !isolated { // then somebody has to find them first
		thawed.work *= 4
	}
	v := f.finish(x.still, thawed.on(slowness(healed-time.Second, healed+time.Second)), except...)
	overlap := "0"
	switch {
	case v.acting.Length() > 0:
		overlap = "acted " + v.acting.Length().Round(time.Millisecond).String()
	case x.still && v.living.Length() > 0:
		overlap = "0 (stood still " + v.living.Length().Round(time.Millisecond).String() + ")"
	}
	if began == 0 {
		return fmt.Sprintf("%s | - | - | %s", x.name, overlap)
	}
	return fmt.Sprintf("%s | %v | %v | %s", x.name, (began - at).Round(10*time.Millisecond), (began - f.watch.lastOf(old, began)).Round(10*time.Millisecond), overlap)
}

// mayIsolate says whether pid namespaces can be made here.
func mayIsolate() bool {
	cmd := exec.Command(beatd) // says how it wants to be called, and ends
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWPID}
	if err := cmd.Start(); err != nil {
		return false
	}
	_ = cmd.Wait() // as an error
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
	time.Sleep(100 * time.Millisecond) // its guardian is still at it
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

// cutTooLong has renewals come back while what ignores SIGTERM has still to be killed.
func cutTooLong(f *field) func() {
	heal := cutOff(f)
	time.Sleep(4 * time.Second)
	heal()
	return nil
}

// cutOneWay cuts what goes from the lord (0) to the others (1), or the other way round.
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

// daysApart has each machine count its monotonic and its boot time from another moment, as machines do.
func daysApart(f *field) {
	testenv.Program(f.t, "unshare")
	for i, p := range f.nodes[1:] {
		p.under = []string{"unshare", "-T", "--boottime", strconv.Itoa((i + 1) * 86400), "--monotonic", strconv.Itoa((i + 1) * 40000)}
	}
}

// intoGroup puts the lord into a cgroup of its own, in the hierarchy that is mounted with this type or option.
func (f *field) intoGroup(kind string) {
	mounts, err := os.ReadFile("/proc/self/mounts")
	if err != nil {
		f.t.Fatal(err)
	}
	for line := range strings.Lines(string(mounts)) {
		m := strings.Fields(line) // device, point, type, options
		if m[2] != kind && !(m[2] == "cgroup" && slices.Contains(strings.Split(m[3], ","), kind)) {
			continue
		}
		group := filepath.Join(m[1], fmt.Sprintf("e2e-%d-%d", os.Getpid(), time.Now().UnixNano()))
		if err := os.Mkdir(group, 0o755); err != nil {
			testenv.Missing(f.t, fmt.Sprintf("no cgroup can be made here: %v", err))
		}
		f.t.Cleanup(func() { removeGroup(group) })
		f.nodes[0].group = group
		return
	}
	testenv.Missing(f.t, "no "+kind+" hierarchy is mounted here")
}

// removeGroup removes a cgroup and those in it.
func removeGroup(dir string) {
	below, _ := filepath.Glob(dir + "/*/cgroup.procs")
	for _, path := range below {
		removeGroup(filepath.Dir(path))
	}
	_ = os.Remove(dir) // refused while something lives in it, which the test has then said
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
