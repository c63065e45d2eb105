//go:build integration || compose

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
type safetyChecker struct {
	t     *testing.T
	path  string // path of the heartbeat board
	board *heartbeat.Board

	mu         sync.Mutex
	pidfds     map[processID]int       // pidfd of every process that wrote a heartbeat; -1 if it had already exited
	coexisting []coexistingPair        // processes of different epochs that were seen alive together
	statuses   map[string]statusSample // latest status of each node
	claims     map[lordClaim]heartbeat.Span

	stop    chan struct{}
	running sync.WaitGroup
}

type processID struct {
	pid   int
	start uint64
	epoch uint64
}

// coexistingPair is a process of an older epoch that was still alive when a process of a newer epoch started.
type coexistingPair struct {
	older processID
	newer heartbeat.Span
}

type statusSample struct {
	api.Status
	requested time.Duration
}

type lordClaim struct {
	node  string
	epoch uint64
}

// newSafetyChecker creates a heartbeat board and monitors it until the test finishes. It also polls the status of the
// nodes whose data directories are given.
func newSafetyChecker(t *testing.T, data ...string) *safetyChecker {
	t.Helper()
	w := &safetyChecker{
		t: t, pidfds: map[processID]int{}, statuses: map[string]statusSample{}, claims: map[lordClaim]heartbeat.Span{}, stop: make(chan struct{}),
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

	w.running.Go(w.pollBoard)
	for _, dir := range data {
		w.running.Go(func() { w.pollStatus(dir) })
	}
	t.Cleanup(w.close)
	return w
}

func (sc *safetyChecker) close() {
	sc.stopPolling()
	os.Remove(sc.path)
	sc.board.Close()
	for _, fd := range sc.pidfds {
		if fd >= 0 {
			unix.Close(fd)
		}
	}
}

// stopPolling stops the checker's goroutines and waits for them.
func (sc *safetyChecker) stopPolling() {
	select {
	case <-sc.stop:
	default:
		close(sc.stop)
	}
	sc.running.Wait()
}

// pollBoard opens a pidfd for each new process on the board and checks whether a process of an older epoch is still
// alive. Heartbeats alone would miss a process that is alive but not scheduled.
func (sc *safetyChecker) pollBoard() {
	seen := 0
	for {
		if n := sc.board.Count(); n != seen {
			for _, s := range sc.board.Since(max(0, seen-512)) { // reread recent entries, which may have been incomplete at the last poll
				sc.track(s)
			}
			seen = n
		}

		select {
		case <-sc.stop:
			return
		case <-time.After(time.Millisecond):
		}
	}
}

func (sc *safetyChecker) track(s heartbeat.Span) {
	p := processID{s.PID, s.Start, s.Epoch}
	sc.mu.Lock()
	defer sc.mu.Unlock()
	if _, known := sc.pidfds[p]; known {
		return
	}

	fd, err := unix.PidfdOpen(s.PID, 0)
	if err == nil {
		if start, e := heartbeat.StartTime(s.PID); e != nil || start != s.Start { // the PID was reused
			unix.Close(fd)
			err = unix.ESRCH
		}
	}
	if err != nil {
		fd = -1
	}

	for old, oldFD := range sc.pidfds {
		if old.epoch < p.epoch && isRunning(oldFD) {
			sc.coexisting = append(sc.coexisting, coexistingPair{old, s})
		}
	}
	sc.pidfds[p] = fd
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
func (sc *safetyChecker) survivors() []processID {
	sc.mu.Lock()
	defer sc.mu.Unlock()
	var out []processID
	for p, fd := range sc.pidfds {
		if isRunning(fd) {
			out = append(out, p)
		}
	}
	return out
}

// pollStatus requests a node's status every 100 ms until the checker stops.
func (sc *safetyChecker) pollStatus(dir string) {
	client := api.NewClient(dir)
	for {
		requested := heartbeat.Now()
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		s, err := client.Status(ctx)
		cancel()
		if err == nil {
			sc.recordStatus(filepath.Base(dir), s, requested, heartbeat.Now())
		}

		select {
		case <-sc.stop:
			return
		case <-time.After(100 * time.Millisecond):
		}
	}
}

// recordStatus stores a status response and any claim to be lord. A lost epoch is never regained, so a node that claims
// one twice was lord from the first response until the last request.
func (sc *safetyChecker) recordStatus(node string, s api.Status, requested, at time.Duration) {
	sc.mu.Lock()
	defer sc.mu.Unlock()
	sc.statuses[node] = statusSample{s, requested}
	for _, l := range s.Legions {
		if !l.IsLord {
			continue
		}
		key := lordClaim{node, l.Epoch}
		c, ok := sc.claims[key]
		if !ok {
			c = heartbeat.Span{Epoch: l.Epoch, Kind: "lord " + node, First: at, Last: at}
		}
		c.Last = max(c.Last, requested)
		sc.claims[key] = c
	}
}

// latestStatus returns a node's latest status, and whether it was requested at or after since.
func (sc *safetyChecker) latestStatus(node string, since time.Duration) (api.Status, bool) {
	sc.mu.Lock()
	defer sc.mu.Unlock()
	v, ok := sc.statuses[node]
	return v.Status, ok && v.requested >= since
}

// newestEpoch returns the greatest epoch that wrote a heartbeat, and the time of its first one.
func (sc *safetyChecker) newestEpoch() (epoch uint64, start time.Duration) {
	return sc.newestEpochAt(heartbeat.Now())
}

// newestEpochAt is like newestEpoch but ignores processes that started after at.
func (sc *safetyChecker) newestEpochAt(at time.Duration) (epoch uint64, start time.Duration) {
	for _, s := range sc.board.Spans() {
		if s.First <= at && (s.Epoch > epoch || s.Epoch == epoch && s.First < start) {
			epoch, start = s.Epoch, s.First
		}
	}
	return epoch, start
}

// activeByKind counts, by kind, the processes of an epoch that wrote a heartbeat in the last 200 ms.
func (sc *safetyChecker) activeByKind(epoch uint64) map[string]int {
	out := map[string]int{}
	now := heartbeat.Now()
	for _, s := range sc.board.Spans() {
		if s.Epoch == epoch && now-s.Last < 200*time.Millisecond {
			out[s.Kind]++
		}
	}
	return out
}

// lastHeartbeat returns the time of the last heartbeat, no later than until, of the given epoch or an earlier one.
func (sc *safetyChecker) lastHeartbeat(epoch uint64, until time.Duration) time.Duration {
	last := time.Duration(0)
	for _, s := range sc.board.Spans() {
		if s.Epoch <= epoch && s.First <= until {
			last = max(last, min(s.Last, until))
		}
	}
	return last
}

// safetyReport is the result of a safetyChecker.
type safetyReport struct {
	activeOverlap    heartbeat.Overlap // longest overlap of heartbeats from two epochs, including excepted epochs
	lifetimeOverlap  heartbeat.Overlap // the same, counting paused processes as alive
	violations       []string          // violations that do not depend on paused processes
	pausedViolations []string          // violations that count paused processes as alive
}

// report evaluates everything recorded so far, ignoring violations by the epochs in except.
func (sc *safetyChecker) report(except ...uint64) safetyReport {
	spans := sc.board.Spans()
	sc.mu.Lock()
	defer sc.mu.Unlock()
	var v safetyReport
	v.activeOverlap, v.lifetimeOverlap = heartbeat.Longest(heartbeat.Overlaps(spans)), heartbeat.Longest(heartbeat.Overlaps(heartbeat.Lifetimes(spans)))
	spans = slices.DeleteFunc(spans, func(s heartbeat.Span) bool { return slices.Contains(except, s.Epoch) })
	met := slices.DeleteFunc(slices.Clone(sc.coexisting), func(t coexistingPair) bool {
		return slices.Contains(except, t.older.epoch) || slices.Contains(except, t.newer.Epoch)
	})

	addViolation := func(to *[]string, what string, all []heartbeat.Overlap) {
		if len(all) > 0 {
			*to = append(*to, fmt.Sprintf("%s, %d times; worst: %v", what, len(all), heartbeat.Longest(all)))
		}
	}

	addViolation(&v.violations, "two epochs were active at once", heartbeat.Overlaps(spans))
	addViolation(&v.pausedViolations, "two epochs were alive at once", heartbeat.Overlaps(heartbeat.Lifetimes(spans)))
	if len(met) > 0 {
		v.pausedViolations = append(v.pausedViolations, fmt.Sprintf("pid %d of epoch %d was alive when %v started (%d more such cases)",
			met[0].older.pid, met[0].older.epoch, met[0].newer, len(met)-1))
	}

	addViolation(&v.violations, "two copies of a daemon in one epoch", heartbeat.Duplicates(spans))
	if back := heartbeat.EpochRegressions(spans); len(back) > 0 {
		v.violations = append(v.violations, "epoch decreased: "+back[0])
	}
	claims := []heartbeat.Span{}
	for _, c := range sc.claims {
		claims = append(claims, c)
	}

	addViolation(&v.violations, "two lords at once", heartbeat.Overlaps(claims))
	holders := map[uint64]string{}
	for c := range sc.claims {
		if other, ok := holders[c.epoch]; ok {
			v.violations = append(v.violations, fmt.Sprintf("epoch %d was claimed by both %s and %s", c.epoch, other, c.node))
		}
		holders[c.epoch] = c.node
	}

	if sc.board.Count() >= 1<<15 {
		v.violations = append(v.violations, "the heartbeat board is full; later events were not recorded")
	}
	return v
}

// TestSafetyCheckerDetectsViolations produces each violation with real processes, without a node, and checks that it is
// reported.
func TestSafetyCheckerDetectsViolations(t *testing.T) {
	for name, tt := range map[string]struct {
		do        func(w *safetyChecker)
		violation string // substring of the expected violation; empty means none
	}{
		"sequential epochs": {func(w *safetyChecker) {
			w.startBeatd(1, "plain").stop()
			w.startBeatd(2, "plain").stop()
		}, ""},
		"two epochs at once": {func(w *safetyChecker) {
			first := w.startBeatd(1, "plain")
			w.startBeatd(2, "plain").awaitOverlapWith(1).stop()
			first.stop()
		}, "two epochs were active at once"},
		"detached child survives": {func(w *safetyChecker) {
			w.startBeatd(1, "orphan").stop()
			w.startBeatd(2, "plain").awaitOverlapWith(1).stop()
		}, "two epochs were active at once"},
		"one of many children survives": {func(w *safetyChecker) {
			w.startBeatd(1, "children", "20").stop()
			w.startBeatd(2, "plain").awaitOverlapWith(1).stop()
		}, "two epochs were active at once"},
		"two copies": {func(w *safetyChecker) {
			first, second := w.startBeatd(1, "plain"), w.startBeatd(1, "plain")
			waitUntil(w.t, "both copies write heartbeats", func() bool { return len(heartbeat.Duplicates(w.board.Spans())) > 0 })
			second.stop()
			first.stop()
		}, "two copies of a daemon"},
		"older epoch returns": {func(w *safetyChecker) {
			w.startBeatd(2, "plain").stop()
			w.startBeatd(1, "plain").stop()
		}, "epoch decreased"},
		"two lords": {func(w *safetyChecker) {
			for _, at := range []time.Duration{1, 3, 5} {
				for i, node := range []string{"n1", "n2"} {
					s := api.Status{Legions: []api.Legion{{IsLord: true, Epoch: uint64(i + 1)}}}
					w.recordStatus(node, s, at, at+1)
				}
			}
		}, "two lords at once"},
		"sequential lords": {func(w *safetyChecker) {
			for i, node := range []string{"n1", "n2", "n1"} {
				s := api.Status{Legions: []api.Legion{{IsLord: true, Epoch: uint64(i + 1)}}}
				for at := range time.Duration(3) {
					w.recordStatus(node, s, time.Duration(i*10)+at, time.Duration(i*10)+at+1)
				}
			}
		}, ""},
		"two lords in one epoch": {func(w *safetyChecker) {
			for i, node := range []string{"n1", "n2"} {
				w.recordStatus(node, api.Status{Legions: []api.Legion{{IsLord: true, Epoch: 1}}}, time.Duration(i), time.Duration(i))
			}
		}, "epoch 1 was"},
		"paused process": {func(w *safetyChecker) {
			first := w.startBeatd(1, "plain")
			first.signal(syscall.SIGSTOP)
			time.Sleep(300 * time.Millisecond)
			w.startBeatd(2, "plain").stop()
			first.signal(syscall.SIGCONT)
			first.stop()
		}, "was alive when"},
	} {
		t.Run(name, func(t *testing.T) {
			w := newSafetyChecker(t)
			tt.do(w)
			v := w.report()
			got := strings.Join(append(v.violations, v.pausedViolations...), "\n")
			if tt.violation == "" && got != "" || !strings.Contains(got, tt.violation) {
				t.Errorf("violations = %q, want %q", got, tt.violation)
			}
			if tt.violation != "" && name == "paused process" && strings.Contains(strings.Join(v.violations, ""), "were active") {
				t.Errorf("a paused process was reported as active: %q", v.violations)
			}

			for _, p := range w.survivors() {
				_ = syscall.Kill(p.pid, syscall.SIGKILL)
			}
			waitUntil(t, "all processes exit", func() bool { return len(w.survivors()) == 0 })
		})
	}
}

// standaloneBeatd is a beatd process that the test starts directly, without a node.
type standaloneBeatd struct {
	w   *safetyChecker
	cmd *exec.Cmd
}

func (sc *safetyChecker) startBeatd(epoch uint64, args ...string) standaloneBeatd {
	sc.t.Helper()
	cmd := exec.Command(beatd, append([]string{sc.path}, args...)...)
	cmd.Env = append(os.Environ(), fmt.Sprintf("COHORT_EPOCH=%d", epoch))
	before := sc.board.Count()
	if err := cmd.Start(); err != nil {
		sc.t.Fatal(err)
	}

	n := 1
	switch args[0] {
	case "plain":
	case "children": // wait for every child, or some would start after the test has killed the survivors
		children, err := strconv.Atoi(args[1])
		if err != nil {
			sc.t.Fatal(err)
		}
		n += children
	default:
		n = 2
	}

	waitUntil(sc.t, "beatd writes heartbeats", func() bool { return sc.board.Count() >= before+n })
	time.Sleep(20 * time.Millisecond) // allow a few heartbeats and one poll
	return standaloneBeatd{sc, cmd}
}

func (b standaloneBeatd) signal(sig syscall.Signal) {
	b.w.t.Helper()
	if err := b.cmd.Process.Signal(sig); err != nil {
		b.w.t.Fatal(err)
	}
}

// awaitOverlapWith waits until an older epoch writes a heartbeat while this process runs, which can take a while on a
// busy machine.
func (b standaloneBeatd) awaitOverlapWith(epoch uint64) standaloneBeatd {
	b.w.t.Helper()
	_, start := b.w.newestEpoch()
	waitUntil(b.w.t, "the older epoch also writes a heartbeat", func() bool { return b.w.lastHeartbeat(epoch, heartbeat.Now()) > start })
	return b
}

func (b standaloneBeatd) stop() {
	b.signal(syscall.SIGTERM)
	_ = b.cmd.Wait() // the signal error is expected
}

// sortProcesses sorts ps by epoch and PID, and returns it.
func sortProcesses(ps []processID) []processID {
	slices.SortFunc(ps, func(a, b processID) int { return cmp.Or(cmp.Compare(a.epoch, b.epoch), cmp.Compare(a.pid, b.pid)) })
	return ps
}
