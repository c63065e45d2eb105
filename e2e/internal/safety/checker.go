//go:build integration || compose

// Package safety judges fault tests. A [Checker] detects overlapping epochs and orphans from the heartbeats of the
// daemons, and a [TimeBound] is a deadline that allows for the load of the machine.
package safety

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/e2e/heartbeat"
)

// Checker detects overlapping epochs and lords. It learns which processes ran when from heartbeats and pidfds,
// and which node was lord when from status responses. It never relies on logs.
type Checker struct {
	t     *testing.T
	Path  string // path of the heartbeat board
	Board *heartbeat.Board

	mu         sync.Mutex
	pidfds     map[ProcessID]int       // pidfd of every process that wrote a heartbeat; -1 if it had already exited
	coexisting []coexistingPair        // processes of different epochs that were seen alive together
	statuses   map[string]statusSample // latest status of each node
	claims     map[lordClaim]heartbeat.Span

	stop    chan struct{}
	running sync.WaitGroup
}

// ProcessID identifies a process that has written a heartbeat, even if its PID is reused.
type ProcessID struct {
	PID   int
	start uint64
	Epoch uint64
}

// coexistingPair is a process of an older epoch that was still alive when a process of a newer epoch started.
type coexistingPair struct {
	older ProcessID
	newer heartbeat.Span
}

type statusSample struct {
	api.Status
	requested time.Duration
}

type lordClaim struct {
	legion string
	node   string
	epoch  uint64
}

// NewChecker creates a heartbeat board and monitors it until the test finishes. It also polls the status of the
// nodes whose data directories are given.
func NewChecker(t *testing.T, data ...string) *Checker {
	t.Helper()
	w := &Checker{
		t: t, pidfds: map[ProcessID]int{}, statuses: map[string]statusSample{}, claims: map[lordClaim]heartbeat.Span{}, stop: make(chan struct{}),
	}
	f, err := os.CreateTemp("/dev/shm", "cohort-beats-")
	if err != nil {
		t.Fatal(err)
	}

	f.Close()
	w.Path = f.Name()
	if w.Board, err = heartbeat.Create(w.Path); err != nil {
		t.Fatal(err)
	}

	w.running.Go(w.pollBoard)
	for _, dir := range data {
		w.running.Go(func() { w.pollStatus(dir) })
	}
	t.Cleanup(w.close)
	return w
}

func (sc *Checker) close() {
	sc.StopPolling()
	os.Remove(sc.Path)
	sc.Board.Close()
	for _, fd := range sc.pidfds {
		if fd >= 0 {
			unix.Close(fd)
		}
	}
}

// StopPolling stops the checker's goroutines and waits for them.
func (sc *Checker) StopPolling() {
	select {
	case <-sc.stop:
	default:
		close(sc.stop)
	}
	sc.running.Wait()
}

// pollBoard opens a pidfd for each new process on the board and checks whether a process of an older epoch is still
// alive. Heartbeats alone would miss a process that is alive but not scheduled.
func (sc *Checker) pollBoard() {
	seen := 0
	for {
		if n := sc.Board.Count(); n != seen {
			for _, s := range sc.Board.Since(max(0, seen-512)) { // reread recent entries, which may have been incomplete at the last poll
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

func (sc *Checker) track(s heartbeat.Span) {
	p := ProcessID{s.PID, s.Start, s.Epoch}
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
		if old.Epoch < p.Epoch && isRunning(oldFD) {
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

// Survivors returns the processes that wrote a heartbeat and are still alive.
func (sc *Checker) Survivors() []ProcessID {
	sc.mu.Lock()
	defer sc.mu.Unlock()
	var out []ProcessID
	for p, fd := range sc.pidfds {
		if isRunning(fd) {
			out = append(out, p)
		}
	}
	return out
}

// pollStatus requests a node's status every 100 ms until the checker stops.
func (sc *Checker) pollStatus(dir string) {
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
func (sc *Checker) recordStatus(node string, s api.Status, requested, at time.Duration) {
	sc.mu.Lock()
	defer sc.mu.Unlock()
	sc.statuses[node] = statusSample{s, requested}
	for _, l := range s.Legions {
		if !l.IsLord {
			continue
		}
		key := lordClaim{l.Name, node, l.Epoch}
		c, ok := sc.claims[key]
		if !ok {
			c = heartbeat.Span{Epoch: l.Epoch, Kind: "lord " + node, First: at, Last: at}
		}
		c.Last = max(c.Last, requested)
		sc.claims[key] = c
	}
}

// LatestStatus returns a node's latest status, and whether it was requested at or after since.
func (sc *Checker) LatestStatus(node string, since time.Duration) (api.Status, bool) {
	sc.mu.Lock()
	defer sc.mu.Unlock()
	v, ok := sc.statuses[node]
	return v.Status, ok && v.requested >= since
}

// NewestEpoch returns the greatest epoch that wrote a heartbeat, and the time of its first one.
func (sc *Checker) NewestEpoch() (epoch uint64, start time.Duration) {
	return sc.NewestEpochAt(heartbeat.Now())
}

// NewestEpochAt is like NewestEpoch but ignores processes that started after at.
func (sc *Checker) NewestEpochAt(at time.Duration) (epoch uint64, start time.Duration) {
	for _, s := range sc.Board.Spans() {
		if s.First <= at && (s.Epoch > epoch || s.Epoch == epoch && s.First < start) {
			epoch, start = s.Epoch, s.First
		}
	}
	return epoch, start
}

// ActiveByKind counts, by kind, the processes of an epoch that wrote a heartbeat in the last 200 ms.
func (sc *Checker) ActiveByKind(epoch uint64) map[string]int {
	out := map[string]int{}
	now := heartbeat.Now()
	for _, s := range sc.Board.Spans() {
		if s.Epoch == epoch && now-s.Last < 200*time.Millisecond {
			out[s.Kind]++
		}
	}
	return out
}

// LastHeartbeat returns the time of the last heartbeat, no later than until, of the given epoch or an earlier one.
func (sc *Checker) LastHeartbeat(epoch uint64, until time.Duration) time.Duration {
	last := time.Duration(0)
	for _, s := range sc.Board.Spans() {
		if s.Epoch <= epoch && s.First <= until {
			last = max(last, min(s.Last, until))
		}
	}
	return last
}

// Report is the result of a Checker.
type Report struct {
	ActiveOverlap    heartbeat.Overlap // longest overlap of heartbeats from two epochs, including excepted epochs
	LifetimeOverlap  heartbeat.Overlap // the same, counting paused processes as alive
	Violations       []string          // violations that do not depend on paused processes
	PausedViolations []string          // violations that count paused processes as alive
}

// Report evaluates everything recorded so far, ignoring violations by the epochs in except.
func (sc *Checker) Report(except ...uint64) Report {
	spans := sc.Board.Spans()
	sc.mu.Lock()
	defer sc.mu.Unlock()
	var v Report
	v.ActiveOverlap, v.LifetimeOverlap = heartbeat.Longest(heartbeat.Overlaps(spans)), heartbeat.Longest(heartbeat.Overlaps(heartbeat.Lifetimes(spans)))
	spans = slices.DeleteFunc(spans, func(s heartbeat.Span) bool { return slices.Contains(except, s.Epoch) })
	met := slices.DeleteFunc(slices.Clone(sc.coexisting), func(t coexistingPair) bool {
		return slices.Contains(except, t.older.Epoch) || slices.Contains(except, t.newer.Epoch)
	})

	addViolation := func(to *[]string, what string, all []heartbeat.Overlap) {
		if len(all) > 0 {
			*to = append(*to, fmt.Sprintf("%s, %d times; worst: %v", what, len(all), heartbeat.Longest(all)))
		}
	}

	addViolation(&v.Violations, "two epochs were active at once", heartbeat.Overlaps(spans))
	addViolation(&v.PausedViolations, "two epochs were alive at once", heartbeat.Overlaps(heartbeat.Lifetimes(spans)))
	if len(met) > 0 {
		v.PausedViolations = append(v.PausedViolations, fmt.Sprintf("pid %d of epoch %d was alive when %v started (%d more such cases)",
			met[0].older.PID, met[0].older.Epoch, met[0].newer, len(met)-1))
	}

	addViolation(&v.Violations, "two copies of a daemon in one epoch", heartbeat.Duplicates(spans))
	if back := heartbeat.EpochRegressions(spans); len(back) > 0 {
		v.Violations = append(v.Violations, "epoch decreased: "+back[0])
	}

	claims := map[string][]heartbeat.Span{} // by legion
	for c, span := range sc.claims {
		claims[c.legion] = append(claims[c.legion], span)
	}
	for _, ofLegion := range claims {
		addViolation(&v.Violations, "two lords at once", heartbeat.Overlaps(ofLegion))
	}

	holders := map[lordClaim]string{}
	for c := range sc.claims {
		lease := lordClaim{legion: c.legion, epoch: c.epoch}
		if other, ok := holders[lease]; ok {
			v.Violations = append(v.Violations, fmt.Sprintf("epoch %d was claimed by both %s and %s", c.epoch, other, c.node))
		}
		holders[lease] = c.node
	}

	if sc.Board.Count() >= 1<<15 {
		v.Violations = append(v.Violations, "the heartbeat board is full; later events were not recorded")
	}
	return v
}

// SortProcesses sorts ps by epoch and PID, and returns it.
func SortProcesses(ps []ProcessID) []ProcessID {
	slices.SortFunc(ps, func(a, b ProcessID) int { return cmp.Or(cmp.Compare(a.Epoch, b.Epoch), cmp.Compare(a.PID, b.PID)) })
	return ps
}
