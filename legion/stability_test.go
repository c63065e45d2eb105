//go:build !race

package legion

import (
	"flag"
	"math"
	"testing"
	"time"

	"github.com/cohortd/cohort/cachefsm/lord"
)

// These tests measure how often a lord loses its lease needlessly. They simulate hours of a three-node cluster with
// stalling hosts or frequent raft leader changes, but without crashes or partitions.

var stabilityHours = flag.Int("sim.hours", 0, "simulated hours per cell of the stability table; 0 runs two hours of the default row only")

// stabilityRow is one lease timing, with the allowed lease losses per hour for each entry of stabilityColumns.
type stabilityRow struct {
	name                            string
	lease, renew, retry, soft, kill time.Duration
	raft, leaderLease               time.Duration
	maxLosses                       [5]float64
}

var stabilityRows = []stabilityRow{
	{"L 5, R 1, G 2, retry as R, raft 0.5 s, leader lease 0.25 s", 5 * sec, sec, sec, 2 * sec, sec, sec / 2, sec / 4, [5]float64{4.8, 12, 52, 13, 58}},
	{"the same, retry 0.2 s", 5 * sec, sec, sec / 5, 2 * sec, sec, sec / 2, sec / 4, [5]float64{0.1, 1.3, 9.5, 5.9, 7.3}},
	{"L 5, R 0.5, G 2, retry 0.1 s, raft 0.5 s", 5 * sec, sec / 2, sec / 10, 2 * sec, sec, sec / 2, sec / 2, [5]float64{0, 0, 4.3, 1.3, 0.3}},
	{"L 5, R 0.5, G 1.5, retry 0.1 s, raft 0.5 s (default)", 5 * sec, sec / 2, sec / 10, 3 * sec / 2, sec, sec / 2, sec / 2, [5]float64{0, 0, 0.9, 0.9, 0}},
	{"L 5, R 0.5, G 2, retry 0.1 s, raft 1 s", 5 * sec, sec / 2, sec / 10, 2 * sec, sec, sec, sec, [5]float64{1.3, 4.8, 23, 12, 0.2}},
	{"L 8, R 0.5, G 2, retry 0.1 s, raft 1 s", 8 * sec, sec / 2, sec / 10, 2 * sec, sec, sec, sec, [5]float64{0, 0, 0, 0.3, 0}},
	{"L 10, R 1, G 3, retry 0.2 s, raft 1 s", 10 * sec, sec, sec / 5, 3 * sec, 3 * sec / 2, sec, sec, [5]float64{0, 0, 0, 0, 0}},
	{"L 2, R 0.4, G 0.6, retry 0.1 s, raft 0.25 s", 2 * sec, 2 * sec / 5, sec / 10, 3 * sec / 5, 150 * ms, sec / 4, sec / 4, [5]float64{0.2, 31, 120, 61, 30}},
}

const sec = time.Second

const stabilityDefaultRow = 3 // index in stabilityRows

// stabilityColumns lists the disturbances under which each timing is simulated.
var stabilityColumns = [5]struct {
	name string
	plan func(s *simulator)
}{
	{"leader change each 20 s", func(s *simulator) { s.every(20*sec, s.log.dropLeader) }},
	{"stall 0.5-1.5 s per node each 30 s", func(s *simulator) { s.stalls(30*sec, sec/2, 3*sec/2) }},
	{"each 8 s", func(s *simulator) { s.stalls(8*sec, sec/2, 3*sec/2) }},
	{"all nodes at once each 20 s", func(s *simulator) {
		s.every(20*sec, func() {
			for _, n := range s.all {
				n.hang(s.between(sec/2, 3*sec/2))
			}
		})
	}},
	{"0.2-0.6 s each 3 s", func(s *simulator) { s.stalls(3*sec, sec/5, 3*sec/5) }},
}

// every calls do repeatedly, at random intervals that average the given one.
func (s *simulator) every(interval time.Duration, do func()) {
	s.after(s.between(interval/2, 3*interval/2), func() {
		do()
		s.every(interval, do)
	})
}

func (s *simulator) stalls(interval, minStall, maxStall time.Duration) {
	for _, n := range s.all {
		s.every(interval, func() { n.hang(s.between(minStall, maxStall)) })
	}
}

// hang pauses the main process and the guardians of a host for d.
func (n *simNode) hang(d time.Duration) {
	n.pausedUntil = max(n.pausedUntil, n.s.now+d)
	n.s.at(n.pausedUntil, n.resume)
	for _, p := range n.legions {
		p.guardian.stall(d)
	}
}

func (r *stabilityRow) setup() simSetup {
	n := lord.Defaults()
	n.Lease, n.Renew, n.Retry, n.Soft, n.Kill = r.lease, r.renew, r.retry, r.soft, r.kill
	return simSetup{nodes: 3, legions: 1, noFaults: true, timing: n, raft: RaftTimeouts{r.raft, r.raft, r.leaderLease}, reap: n.Reap}
}

// losses counts unplanned lease losses over the given number of one-hour runs.
func (r *stabilityRow) losses(t *testing.T, column, hours int) int {
	counts := parallel(hours, func(hour uint64) int {
		s := newSim(t, hour, r.setup())
		s.end = time.Hour
		count := 0
		s.onLordshipLost = func(reason string) {
			if reason != "handed over" {
				count++
			}
		}

		stabilityColumns[column].plan(s)
		s.run()
		return count
	})

	sum := 0
	for _, n := range counts {
		sum += n
	}
	return sum
}

// poissonQuantile returns the 99th percentile of a Poisson distribution, which is the tightest bound that a test can
// put on a count of rare events. It returns 0 for a mean of 0. For large means it uses the normal approximation,
// because Exp would underflow.
func poissonQuantile(mean float64) int {
	if mean > 100 {
		return int(mean + 2.33*math.Sqrt(mean))
	}
	p := math.Exp(-mean)
	sum := p
	n := 0
	for sum < 0.99 {
		n++
		p *= mean / float64(n)
		sum += p
	}
	return n
}

// The timings that lose the lease too often are exactly those that a node rejects at startup.
func TestCheckRejectsUnstableTiming(t *testing.T) {
	refused := map[int]bool{0: true, 1: true, 4: true, 7: true}
	for i, row := range stabilityRows {
		if row.accepted() == refused[i] {
			t.Errorf("%s: %v", row.name, row.check())
		}
	}
}

// accepted reports whether a node would start with this timing.
func (r *stabilityRow) accepted() bool { return r.check() == nil }

func (r *stabilityRow) check() error { return checkTiming(r.setup().timing, r.setup().raft) }
