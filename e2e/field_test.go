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

// bound is until when something must have happened: what is waited for on purpose, and what is left to be done by
// processors that others may keep busy.
type bound struct{ wait, work time.Duration }

// on is the bound on a machine that is this much slower than one with nothing else to do.
func (b bound) on(slowness float64) time.Duration {
	return b.wait + time.Duration(float64(b.work)*slowness)
}

// during is the bound on this machine as it was in that time: slower than one with nothing else to do, and once held up for so long
// that a process was missed for it, perhaps the one that led the others: then they elect another one first.
func (b bound) during(from, to time.Duration) time.Duration {
	most, stall := b.on(slowness(from, to)), stalled(from, to)
	if stall > 500*time.Millisecond {
		most += 1500 * time.Millisecond
	}
	return most + max(stall-200*time.Millisecond, 0)
}

// What is asked of the default times. The wait is for what ignores SIGTERM, or for a lease to end on the slowest clock;
// the work is an election, which takes 1.5 s in 99 of 100 cases, and the start of everything.
var (
	afterTicket = bound{500 * time.Millisecond, 1500 * time.Millisecond}
	afterStart  = bound{1000 * time.Millisecond, 2500 * time.Millisecond} // and a node starts before
	afterLease  = bound{5100 * time.Millisecond, 2500 * time.Millisecond}
	afterOneWay = bound{8600 * time.Millisecond, 2500 * time.Millisecond} // a lord that is heard and does not hear goes on for L - G
	afterSweep  = bound{500 * time.Millisecond, 2500 * time.Millisecond}  // a node starts, or goes on, and ends what it finds
)

// field is a crew of three with one legion, l, of which n1 is the natural lord, under the eyes of a watch. The lord
// runs daemons of all kinds at once.
type field struct {
	*crew
	watch *watch
	wire  *wire          // nil: on the machine's own network
	want  map[string]int // what shall beat where the lord is, by kind
}

// setup is what a field may have besides.
type setup struct {
	wired bool                 // a network of its own
	run   []string             // what beatd is told, with the kind first, instead of the daemons of all kinds
	ini   string               // more lines; BEATD is the program with its board
	want  map[string]int       // what shall beat, if that is not to be seen from run
	args  func(i int) []string // more options of node i
	begin func(f *field)       // before anything is started

	crowded bool // in the long form the crowd is 200
	anyLord bool // n1 is not waited for to rule
}

// crowds is who has a crowd of 200: two of them beside each other leave the nodes no processor, and with it no lease.
var crowds sync.Mutex

func newField(t *testing.T, s setup) *field {
	t.Helper()
	if long && s.crowded {
		crowds.Lock()
		t.Cleanup(crowds.Unlock)
	}
	memory := memoryDir(t) // first, so that it goes last
	f := &field{want: maps.Clone(s.want)}
	f.crew = newCrew(t, 3, "", func(i int) []string {
		args := []string{"--legion", fmt.Sprintf("l %d bf-cbc:abc", 30-10*i), "--legion-preempt-delay", "l 0"}
		if s.args != nil {
			args = append(args, s.args(i)...)
		}
		return args
	})
	var dirs []string
	for _, p := range f.nodes {
		p.http = ""
		p.data = filepath.Join(memory, p.name)
		dirs = append(dirs, p.data)
	}
	if s.wired {
		f.wire = newWire(t, len(f.nodes))
		for i, p := range f.nodes {
			p.port, p.gossip = f.wire.ports[i], f.wire.ports[i].addr.String()+":7400"
		}
	}
	f.watch = newWatch(t, dirs...)
	f.write(s)
	if s.begin != nil {
		s.begin(f)
	}
	f.startAll()
	f.ready()
	if !s.anyLord {
		f.rules(f.nodes[0])
	}
	return f
}

// write writes the ini, and settles what shall beat.
func (f *field) write(s setup) {
	crowd := 20
	if long && s.crowded {
		crowd = 200
	}
	if s.run == nil && s.want == nil {
		s.run = []string{"obey", "deaf", "away", "hold", "flood", fmt.Sprintf("crowd %d", crowd)}
		f.want = map[string]int{"+away": 1, "+hold": 1, "+crowd": crowd}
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
	write(f.t, f.file, strings.ReplaceAll(ini, "BEATD", beatd+" "+f.watch.path))
}

// rules waits until a node is lord in the newest epoch, and all that it shall run beats and nothing else does.
func (f *field) rules(p *proc) uint64 {
	f.t.Helper()
	var epoch uint64
	until(f.t, p.name+" rules and runs everything", func() bool {
		s, ok := f.watch.view(p.name, heartbeat.Now()-time.Second)
		if !ok || len(s.Legions) == 0 || !s.Legions[0].IsLord {
			return false
		}
		epoch = s.Legions[0].Epoch
		newest, _ := f.watch.newest()
		return newest == epoch && f.runs(epoch)
	})
	return epoch
}

// runs says that everything of an epoch runs.
func (f *field) runs(epoch uint64) bool {
	got := f.watch.beating(epoch)
	for kind, n := range f.want {
		if got[kind] < n {
			return false
		}
	}
	return true
}

// next waits until an epoch after the given one runs something, and says when that began.
func (f *field) next(after uint64) (epoch uint64, began time.Duration) {
	f.t.Helper()
	until(f.t, fmt.Sprintf("daemons of an epoch after %d", after), func() bool {
		epoch, began = f.watch.newest()
		return epoch > after
	})
	return epoch, began
}

// same says that no epoch has begun since at, and whether that is so; of a machine that stood still it only tells.
func (f *field) same(epoch uint64, at time.Duration) bool {
	f.t.Helper()
	now, _ := f.watch.newest()
	if now == epoch {
		return true
	}
	stall := stalled(at, heartbeat.Now())
	if stall > 200*time.Millisecond { // a renewal is half a dozen such stretches of work, in turn, in three processes
		f.t.Logf("epoch %d followed %d while the machine stood still for %v", now, epoch, stall)
	} else {
		f.t.Errorf("epoch %d began, want %d to go on; work of 10 ms took at most %v", now, epoch, stall)
	}
	return false
}

// guardian is the pid of the guardian that a node runs for the legion.
func (f *field) guardian(p *proc) int {
	f.t.Helper()
	guardian := 0
	until(f.t, p.name+" has a guardian", func() bool {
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

// tree is a node and everything below it.
func tree(root int) []int {
	out := []int{root}
	for i := 0; i < len(out); i++ {
		out = append(out, childrenOf(out[i])...)
	}
	return out
}

// isolated says whether the daemons of an epoch live in a pid namespace of their own.
func (f *field) isolated(epoch uint64) bool {
	for _, s := range f.watch.board.Spans() {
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

func (f *field) send(sig syscall.Signal, pids ...int) {
	for _, pid := range pids {
		if err := syscall.Kill(pid, sig); err != nil && err != syscall.ESRCH {
			f.t.Errorf("signal %v to %d: %v", sig, pid, err)
		}
	}
}

// finish stops all nodes and has the checker speak. still: programs may have stood still while others lived; thawed:
// and acted for this long when they went on; except: epochs that are judged apart.
func (f *field) finish(still bool, thawed time.Duration, except ...uint64) verdict {
	f.t.Helper()
	for _, p := range slices.Backward(f.nodes) {
		if p.running() {
			p.stop()
		}
	}
	if left := f.watch.left(); len(left) > 0 {
		f.t.Errorf("all nodes have stopped and %d of what they ran live on: %v", len(left), sorted(left))
	}
	if left := f.marked(); len(left) > 0 {
		f.t.Errorf("all nodes have stopped and left %v", left)
	}
	f.watch.end()
	v := f.watch.judge(except...)
	for _, w := range v.wrong {
		if strings.HasPrefix(w, "two epochs acted") && v.acting.Length() < thawed {
			continue
		}
		f.t.Error(w)
	}
	if !still {
		for _, w := range v.still {
			f.t.Error(w)
		}
	}
	return v
}

// do does one cache operation on a node.
func (f *field) do(p *proc, verb, key string) (api.CacheAnswer, error) {
	return p.cache(api.CacheRequest{Verb: verb, Key: key})
}
