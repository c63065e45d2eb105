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

// watch is the checker: it knows from beats and from the kernel alone who ran when, and from what nodes answered who
// was lord when. It never reads a log.
type watch struct {
	t     *testing.T
	path  string // of the board
	board *heartbeat.Board

	mu       sync.Mutex
	held     map[process]int // pidfds of all that ever beat, -1 if it was dead when we looked
	together []together      // who was seen alive beside whom
	views    map[string]view // what each node last answered
	claims   map[claim]heartbeat.Span

	stop    chan struct{}
	running sync.WaitGroup
}

type process struct {
	pid   int
	start uint64
	epoch uint64
}

// together are two that were alive at once.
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

// newWatch makes a board and looks at it until the test is over. data names the nodes to ask, by their directories.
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

// end ends looking and asking.
func (w *watch) end() {
	select {
	case <-w.stop:
	default:
		close(w.stop)
	}
	w.running.Wait()
}

// look takes hold of everything that begins to beat, and then looks whether anything of an older epoch still lives: a
// beat may be missing because nobody let it be written, a process may not.
func (w *watch) look() {
	seen := 0
	for {
		if n := w.board.Count(); n != seen {
			for _, s := range w.board.Since(max(0, seen-512)) { // some may not have been complete when we last looked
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
		if start, e := heartbeat.StartOf(s.PID); e != nil || start != s.Start { // somebody else by now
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

// isRunning says whether the process behind a pidfd has not ended.
func isRunning(fd int) bool {
	if fd < 0 {
		return false
	}
	fds := []unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}
	n, err := unix.Poll(fds, 0)
	return err == nil && n == 0
}

// left is everything that ever beat and still lives.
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

// ask asks one node again and again who it thinks it is.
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

// answered notes that a node was lord. An epoch that was lost is never had again, so who claims it twice was lord all
// the time between the first answer and the last question.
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

// view is what a node answered last, and nothing when that was before a moment.
func (w *watch) view(node string, since time.Duration) (api.Status, bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	v, ok := w.views[node]
	return v.Status, ok && v.asked >= since
}

// newest is the greatest epoch that has run anything, and when it began to.
func (w *watch) newest() (epoch uint64, began time.Duration) { return w.newestBefore(heartbeat.Now()) }

// newestBefore is the same as it was at a time.
func (w *watch) newestBefore(at time.Duration) (epoch uint64, began time.Duration) {
	for _, s := range w.board.Spans() {
		if s.First <= at && (s.Epoch > epoch || s.Epoch == epoch && s.First < began) {
			epoch, began = s.Epoch, s.First
		}
	}
	return epoch, began
}

// beating is what beats in an epoch now, by kind.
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

// lastOf is the last beat of an epoch and of those before it, up to a time.
func (w *watch) lastOf(epoch uint64, until time.Duration) time.Duration {
	last := time.Duration(0)
	for _, s := range w.board.Spans() {
		if s.Epoch <= epoch && s.First <= until {
			last = max(last, min(s.Last, until))
		}
	}
	return last
}

// verdict is what the checker has to say in the end.
type verdict struct {
	acting heartbeat.Overlap // the worst time in which two epochs acted, whatever was excepted
	living heartbeat.Overlap // the same, with programs that stood still counted as alive
	wrong  []string          // all complaints, save those about programs that stood still
	still  []string          // and those
}

// judge looks at everything that was written down so far, but for the epochs that are excepted.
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
	complain(&v.wrong, "two epochs acted at once", heartbeat.Overlaps(spans))
	complain(&v.still, "two epochs lived at once", heartbeat.Overlaps(heartbeat.Lives(spans)))
	if len(met) > 0 {
		v.still = append(v.still, fmt.Sprintf("pid %d of epoch %d was alive when %v had begun, and %d more of the kind",
			met[0].old.pid, met[0].old.epoch, met[0].young, len(met)-1))
	}
	complain(&v.wrong, "two copies of a daemon in one epoch", heartbeat.Copies(spans))
	if back := heartbeat.Backwards(spans); len(back) > 0 {
		v.wrong = append(v.wrong, "epochs that do not grow: "+back[0])
	}
	claims := []heartbeat.Span{}
	for _, c := range w.claims {
		claims = append(claims, c)
	}
	complain(&v.wrong, "two lords at once", heartbeat.Overlaps(claims))
	holders := map[uint64]string{}
	for c := range w.claims {
		if other, ok := holders[c.epoch]; ok {
			v.wrong = append(v.wrong, fmt.Sprintf("epoch %d was %s's and %s's", c.epoch, other, c.node))
		}
		holders[c.epoch] = c.node
	}
	if w.board.Count() >= 1<<15 {
		v.wrong = append(v.wrong, "the board is full: what came later is not known")
	}
	return v
}

// TestTheCheckerNotices shows the checker what must never happen, done by real programs without any node.
func TestTheCheckerNotices(t *testing.T) {
	for name, tt := range map[string]struct {
		do    func(w *watch)
		wrong string // a part of the complaint; empty: it must not complain
	}{
		"one after the other": {func(w *watch) {
			w.beatd(1, "obey").end()
			w.beatd(2, "obey").end()
		}, ""},
		"two epochs at once": {func(w *watch) {
			first := w.beatd(1, "obey")
			w.beatd(2, "obey").beside(1).end()
			first.end()
		}, "two epochs acted at once"},
		"a program that got away": {func(w *watch) {
			w.beatd(1, "away").end()
			w.beatd(2, "obey").beside(1).end()
		}, "two epochs acted at once"},
		"a child of a crowd": {func(w *watch) {
			w.beatd(1, "crowd", "20").end()
			w.beatd(2, "obey").beside(1).end()
		}, "two epochs acted at once"},
		"two copies": {func(w *watch) {
			first, second := w.beatd(1, "obey"), w.beatd(1, "obey")
			until(w.t, "both beat", func() bool { return len(heartbeat.Copies(w.board.Spans())) > 0 })
			second.end()
			first.end()
		}, "two copies of a daemon"},
		"an older epoch again": {func(w *watch) {
			w.beatd(2, "obey").end()
			w.beatd(1, "obey").end()
		}, "epochs that do not grow"},
		"two lords": {func(w *watch) {
			for _, at := range []time.Duration{1, 3, 5} {
				for i, node := range []string{"n1", "n2"} {
					s := api.Status{Legions: []api.Legion{{IsLord: true, Epoch: uint64(i + 1)}}}
					w.answered(node, s, at, at+1)
				}
			}
		}, "two lords at once"},
		"lords in turn": {func(w *watch) {
			for i, node := range []string{"n1", "n2", "n1"} {
				s := api.Status{Legions: []api.Legion{{IsLord: true, Epoch: uint64(i + 1)}}}
				for at := range time.Duration(3) {
					w.answered(node, s, time.Duration(i*10)+at, time.Duration(i*10)+at+1)
				}
			}
		}, ""},
		"one epoch of two lords": {func(w *watch) {
			for i, node := range []string{"n1", "n2"} {
				w.answered(node, api.Status{Legions: []api.Legion{{IsLord: true, Epoch: 1}}}, time.Duration(i), time.Duration(i))
			}
		}, "epoch 1 was"},
		"one that stands still": {func(w *watch) {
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
				t.Errorf("it says %q, want %q", got, tt.wrong)
			}
			if tt.wrong != "" && name == "one that stands still" && strings.Contains(strings.Join(v.wrong, ""), "acted") {
				t.Errorf("who stands still does not act: %q", v.wrong)
			}
			for _, p := range w.left() {
				_ = syscall.Kill(p.pid, syscall.SIGKILL)
			}
			until(t, "nothing of it lives", func() bool { return len(w.left()) == 0 })
		})
	}
}

// loose is a program that beats without a node.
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
	case "crowd": // all of them, or some begin after the test has looked for what is left
		children, err := strconv.Atoi(args[1])
		if err != nil {
			w.t.Fatal(err)
		}
		n += children
	default:
		n = 2
	}
	until(w.t, "it beats", func() bool { return w.board.Count() >= before+n })
	time.Sleep(20 * time.Millisecond) // some beats, and a look
	return loose{w, cmd}
}

func (l loose) signal(sig syscall.Signal) {
	l.w.t.Helper()
	if err := l.cmd.Process.Signal(sig); err != nil {
		l.w.t.Fatal(err)
	}
}

// beside waits until an older epoch has beaten while this program lives, which on a busy machine may take a while.
func (l loose) beside(epoch uint64) loose {
	l.w.t.Helper()
	_, began := l.w.newest()
	until(l.w.t, "the older epoch beats, too", func() bool { return l.w.lastOf(epoch, heartbeat.Now()) > began })
	return l
}

func (l loose) end() {
	l.signal(syscall.SIGTERM)
	_ = l.cmd.Wait() // by a signal
}

// sorted is a list of processes as people read it.
func sorted(ps []process) []process {
	slices.SortFunc(ps, func(a, b process) int { return cmp.Or(cmp.Compare(a.epoch, b.epoch), cmp.Compare(a.pid, b.pid)) })
	return ps
}
