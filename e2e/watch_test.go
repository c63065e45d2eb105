//go:build integration

package e2e

import (
	"cmp"
	"context"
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

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/e2e/heartbeat"
)

// safetyChecker detects overlapping epochs and lords. It learns which processes ran when from heartbeats and pidfds,
// and which node was lord when from status responses. It never relies on logs.
type watch struct {
	t     *testing.T
	path  string // path of the heartbeat board
	board *heartbeat.Board

	mu       sync.Mutex
	held     map[process]int // pidfd of every process that wrote a heartbeat; -1 if it had already exited
	together []together      // processes of different epochs that were seen alive together
	views    map[string]view // latest status of each node
	claims   map[claim]heartbeat.Span

	stop    chan struct{}
	running sync.WaitGroup
}

type process struct {
	pid   int
	start uint64
	epoch uint64
}

// coexistingPair is a process of an older epoch that was still alive when a process of a newer epoch started.
type together struct {
	old   process
	young heartbeat.Span
}

type view struct {
	api.Status
	asked time.Duration
}

type claim struct {
	node  string
	epoch uint64
}

// newSafetyChecker creates a heartbeat board and monitors it until the test finishes. It also polls the status of the
// nodes whose data directories are given.
func newWatch(t *testing.T, data ...string) *watch {
	t.Helper()
	w := &watch{
		t: t, held: map[process]int{}, views: map[string]view{}, claims: map[claim]heartbeat.Span{}, stop: make(chan struct{}),
	}
	f, err := os.CreateTemp("/dev/shm", "cohort-beats-")
	if err != nil {
		t.Fatal(err)
	}
	f.Close()
	w.path = f.Name()
	if w.board, err = heartbeat.Create(w.path); err != nil {
		t.Fatal(err)
	}
	w.running.Go(w.look)
	for _, dir := range data {
		w.running.Go(func() { w.ask(dir) })
	}
	t.Cleanup(w.close)
	return w
}

func (w *watch) close() {
	w.end()
	os.Remove(w.path)
	w.board.Close()
	for _, fd := range w.held {
		if fd >= 0 {
			unix.Close(fd)
		}
	}
}

// stopPolling stops the checker's goroutines and waits for them.
func (w *watch) end() {
	select {
	case <-w.stop:
	default:
		close(w.stop)
	}
	w.running.Wait()
}

// pollBoard opens a pidfd for each new process on the board and checks whether a process of an older epoch is still
// alive. Heartbeats alone would miss a process that is alive but not scheduled.
func (w *watch) look() {
	seen := 0
	for {
		if n := w.board.Count(); n != seen {
			for _, s := range w.board.Since(max(0, seen-512)) { // reread recent entries, which may have been incomplete at the last poll
				w.hold(s)
			}
			seen = n
		}
		select {
		case <-w.stop:
			return
		case <-time.After(time.Millisecond):
		}
	}
}

func (w *watch) hold(s heartbeat.Span) {
	p := process{s.PID, s.Start, s.Epoch}
	w.mu.Lock()
	defer w.mu.Unlock()
	if _, known := w.held[p]; known {
		return
	}
	fd, err := unix.PidfdOpen(s.PID, 0)
	if err == nil {
		if start, e := heartbeat.StartOf(s.PID); e != nil || start != s.Start { // the PID was reused
			unix.Close(fd)
			err = unix.ESRCH
		}
	}
	if err != nil {
		fd = -1
	}
	for old, oldFD := range w.held {
		if old.epoch < p.epoch && isRunning(oldFD) {
			w.together = append(w.together, together{old, s})
		}
	}
	w.held[p] = fd
}

// isRunning reports whether the process that a pidfd refers to has not exited.
func isRunning(fd int) bool {
	if fd < 0 {
		return false
	}
	fds := []unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}
	n, err := unix.Poll(fds, 0)
	return err == nil && n == 0
}

// survivors returns the processes that wrote a heartbeat and are still alive.
func (w *watch) left() []process {
	w.mu.Lock()
	defer w.mu.Unlock()
	var out []process
	for p, fd := range w.held {
		if isRunning(fd) {
			out = append(out, p)
		}
	}
	return out
}

// pollStatus requests a node's status every 100 ms until the checker stops.
func (w *watch) ask(dir string) {
	client := api.NewClient(dir)
	for {
		asked := heartbeat.Now()
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		s, err := client.Status(ctx)
		cancel()
		if err == nil {
			w.answered(filepath.Base(dir), s, asked, heartbeat.Now())
		}
		select {
		case <-w.stop:
			return
		case <-time.After(100 * time.Millisecond):
		}
	}
}

// recordStatus stores a status response and any claim to be lord. A lost epoch is never regained, so a node that claims
// one twice was lord from the first response until the last request.
func (w *watch) answered(node string, s api.Status, asked, at time.Duration) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.views[node] = view{s, asked}
	for _, l := range s.Legions {
		if !l.IsLord {
			continue
		}
		key := claim{node, l.Epoch}
		c, ok := w.claims[key]
		if !ok {
			c = heartbeat.Span{Epoch: l.Epoch, Kind: "lord " + node, First: at, Last: at}
		}
		c.Last = max(c.Last, asked)
		w.claims[key] = c
	}
}

// latestStatus returns a node's latest status, and whether it was requested at or after since.
func (w *watch) view(node string, since time.Duration) (api.Status, bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	v, ok := w.views[node]
	return v.Status, ok && v.asked >= since
}

// newestEpoch returns the greatest epoch that wrote a heartbeat, and the time of its first one.
func (w *watch) newest() (epoch uint64, began time.Duration) { return w.newestBefore(heartbeat.Now()) }

// newestEpochAt is like newestEpoch but ignores processes that started after at.
func (w *watch) newestBefore(at time.Duration) (epoch uint64, began time.Duration) {
	for _, s := range w.board.Spans() {
		if s.First <= at && (s.Epoch > epoch || s.Epoch == epoch && s.First < began) {
			epoch, began = s.Epoch, s.First
		}
	}
	return epoch, began
}

// activeByKind counts, by kind, the processes of an epoch that wrote a heartbeat in the last 200 ms.
func (w *watch) beating(epoch uint64) map[string]int {
	out := map[string]int{}
	now := heartbeat.Now()
	for _, s := range w.board.Spans() {
		if s.Epoch == epoch && now-s.Last < 200*time.Millisecond {
			out[s.Kind]++
		}
	}
	return out
}

// lastHeartbeat returns the time of the last heartbeat, no later than until, of the given epoch or an earlier one.
func (w *watch) lastOf(epoch uint64, until time.Duration) time.Duration {
	last := time.Duration(0)
	for _, s := range w.board.Spans() {
		if s.Epoch <= epoch && s.First <= until {
			last = max(last, min(s.Last, until))
		}
	}
	return last
}

// safetyReport is the result of a safetyChecker.
type verdict struct {
	acting heartbeat.Overlap // longest overlap of heartbeats from two epochs, including excepted epochs
	living heartbeat.Overlap // the same, counting paused processes as alive
	wrong  []string          // violations that do not depend on paused processes
	still  []string          // violations that count paused processes as alive
}

// report evaluates everything recorded so far, ignoring violations by the epochs in except.
func (w *watch) judge(except ...uint64) verdict {
	spans := w.board.Spans()
	w.mu.Lock()
	defer w.mu.Unlock()
	var v verdict
	v.acting, v.living = heartbeat.Longest(heartbeat.Overlaps(spans)), heartbeat.Longest(heartbeat.Overlaps(heartbeat.Lives(spans)))
	spans = slices.DeleteFunc(spans, func(s heartbeat.Span) bool { return slices.Contains(except, s.Epoch) })
	met := slices.DeleteFunc(slices.Clone(w.together), func(t together) bool {
		return slices.Contains(except, t.old.epoch) || slices.Contains(except, t.young.Epoch)
	})
	complain := func(to *[]string, what string, all []heartbeat.Overlap) {
		if len(all) > 0 {
			*to = append(*to, fmt.Sprintf("%s, %d times; worst: %v", what, len(all), heartbeat.Longest(all)))
		}
	}
	complain(&v.wrong, "two epochs were active at once", heartbeat.Overlaps(spans))
	complain(&v.still, "two epochs were alive at once", heartbeat.Overlaps(heartbeat.Lives(spans)))
	if len(met) > 0 {
		v.still = append(v.still, fmt.Sprintf("pid %d of epoch %d was alive when %v started (%d more such cases)",
			met[0].old.pid, met[0].old.epoch, met[0].young, len(met)-1))
	}
	complain(&v.wrong, "two copies of a daemon in one epoch", heartbeat.Copies(spans))
	if back := heartbeat.Backwards(spans); len(back) > 0 {
		v.wrong = append(v.wrong, "epoch decreased: "+back[0])
	}
	claims := []heartbeat.Span{}
	for _, c := range w.claims {
		claims = append(claims, c)
	}
	complain(&v.wrong, "two lords at once", heartbeat.Overlaps(claims))
	holders := map[uint64]string{}
	for c := range w.claims {
		if other, ok := holders[c.epoch]; ok {
			v.wrong = append(v.wrong, fmt.Sprintf("epoch %d was claimed by both %s and %s", c.epoch, other, c.node))
		}
		holders[c.epoch] = c.node
	}
	if w.board.Count() >= 1<<15 {
		v.wrong = append(v.wrong, "the heartbeat board is full; later events were not recorded")
	}
	return v
}

// TestSafetyCheckerDetectsViolations produces each violation with real processes, without a node, and checks that it is
// reported.
func TestTheCheckerNotices(t *testing.T) {
	for name, tt := range map[string]struct {
		do    func(w *watch)
		wrong string // substring of the expected violation; empty means none
	}{
		"sequential epochs": {func(w *watch) {
			w.beatd(1, "obey").end()
			w.beatd(2, "obey").end()
		}, ""},
		"two epochs at once": {func(w *watch) {
			first := w.beatd(1, "obey")
			w.beatd(2, "obey").beside(1).end()
			first.end()
		}, "two epochs were active at once"},
		"detached child survives": {func(w *watch) {
			w.beatd(1, "away").end()
			w.beatd(2, "obey").beside(1).end()
		}, "two epochs were active at once"},
		"one of many children survives": {func(w *watch) {
			w.beatd(1, "crowd", "20").end()
			w.beatd(2, "obey").beside(1).end()
		}, "two epochs were active at once"},
		"two copies": {func(w *watch) {
			first, second := w.beatd(1, "obey"), w.beatd(1, "obey")
			until(w.t, "both copies write heartbeats", func() bool { return len(heartbeat.Copies(w.board.Spans())) > 0 })
			second.end()
			first.end()
		}, "two copies of a daemon"},
		"older epoch returns": {func(w *watch) {
			w.beatd(2, "obey").end()
			w.beatd(1, "obey").end()
		}, "epoch decreased"},
		"two lords": {func(w *watch) {
			for _, at := range []time.Duration{1, 3, 5} {
				for i, node := range []string{"n1", "n2"} {
					s := api.Status{Legions: []api.Legion{{IsLord: true, Epoch: uint64(i + 1)}}}
					w.answered(node, s, at, at+1)
				}
			}
		}, "two lords at once"},
		"sequential lords": {func(w *watch) {
			for i, node := range []string{"n1", "n2", "n1"} {
				s := api.Status{Legions: []api.Legion{{IsLord: true, Epoch: uint64(i + 1)}}}
				for at := range time.Duration(3) {
					w.answered(node, s, time.Duration(i*10)+at, time.Duration(i*10)+at+1)
				}
			}
		}, ""},
		"two lords in one epoch": {func(w *watch) {
			for i, node := range []string{"n1", "n2"} {
				w.answered(node, api.Status{Legions: []api.Legion{{IsLord: true, Epoch: 1}}}, time.Duration(i), time.Duration(i))
			}
		}, "epoch 1 was"},
		"paused process": {func(w *watch) {
			first := w.beatd(1, "obey")
			first.signal(syscall.SIGSTOP)
			time.Sleep(300 * time.Millisecond)
			w.beatd(2, "obey").end()
			first.signal(syscall.SIGCONT)
			first.end()
		}, "was alive when"},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWatch(t)
			tt.do(w)
			v := w.judge()
			got := strings.Join(append(v.wrong, v.still...), "\n")
			if tt.wrong == "" && got != "" || !strings.Contains(got, tt.wrong) {
				t.Errorf("violations = %q, want %q", got, tt.wrong)
			}
			if tt.wrong != "" && name == "paused process" && strings.Contains(strings.Join(v.wrong, ""), "were active") {
				t.Errorf("a paused process was reported as active: %q", v.wrong)
			}
			for _, p := range w.left() {
				_ = syscall.Kill(p.pid, syscall.SIGKILL)
			}
			until(t, "all processes exit", func() bool { return len(w.left()) == 0 })
		})
	}
}

// standaloneBeatd is a beatd process that the test starts directly, without a node.
type loose struct {
	w   *watch
	cmd *exec.Cmd
}

func (w *watch) beatd(epoch uint64, args ...string) loose {
	w.t.Helper()
	cmd := exec.Command(beatd, append([]string{w.path}, args...)...)
	cmd.Env = append(os.Environ(), fmt.Sprintf("COHORT_EPOCH=%d", epoch))
	before := w.board.Count()
	if err := cmd.Start(); err != nil {
		w.t.Fatal(err)
	}
	n := 1
	switch args[0] {
	case "obey":
	case "crowd": // wait for every child, or some would start after the test has killed the survivors
		children, err := strconv.Atoi(args[1])
		if err != nil {
			w.t.Fatal(err)
		}
		n += children
	default:
		n = 2
	}
	until(w.t, "beatd writes heartbeats", func() bool { return w.board.Count() >= before+n })
	time.Sleep(20 * time.Millisecond) // allow a few heartbeats and one poll
	return loose{w, cmd}
}

func (l loose) signal(sig syscall.Signal) {
	l.w.t.Helper()
	if err := l.cmd.Process.Signal(sig); err != nil {
		l.w.t.Fatal(err)
	}
}

// awaitOverlapWith waits until an older epoch writes a heartbeat while this process runs, which can take a while on a
// busy machine.
func (l loose) beside(epoch uint64) loose {
	l.w.t.Helper()
	_, began := l.w.newest()
	until(l.w.t, "the older epoch also writes a heartbeat", func() bool { return l.w.lastOf(epoch, heartbeat.Now()) > began })
	return l
}

func (l loose) end() {
	l.signal(syscall.SIGTERM)
	_ = l.cmd.Wait() // the signal error is expected
}

// sortProcesses sorts ps by epoch and PID, and returns it.
func sorted(ps []process) []process {
	slices.SortFunc(ps, func(a, b process) int { return cmp.Or(cmp.Compare(a.epoch, b.epoch), cmp.Compare(a.pid, b.pid)) })
	return ps
}
