// The simulation has one goroutine a seed, so the race detector finds nothing in it and makes it ten times slower: `make
// test` runs it without.

//go:build !race

package legion

import (
	"flag"
	"maps"
	"runtime"
	"runtime/debug"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

var (
	simSeeds = flag.Int("sim.seeds", 300, "seeds of the lease simulation: two thirds with three voters, one with five")
	simFirst = flag.Int("sim.first", 1, "first seed of the lease simulation")
)

// simResult is what came of many seeds.
type simResult struct {
	bad  map[uint64][]violation
	back []time.Duration // lord and daemons, after the faults
}

// parallel calls do with 1 to n on all processors, and answers the results in this order.
func parallel[T any](n int, do func(i uint64) T) []T {
	defer debug.SetGCPercent(debug.SetGCPercent(800)) // runs leave much garbage and keep little
	out := make([]T, n)
	var next atomic.Int64
	var wg sync.WaitGroup
	for range runtime.GOMAXPROCS(0) {
		wg.Go(func() {
			for i := next.Add(1); i <= int64(n); i = next.Add(1) {
				out[i-1] = do(uint64(i))
			}
		})
	}
	wg.Wait()
	return out
}

// simulate runs seeds.
func simulate(t *testing.T, first, seeds int, setup func(seed uint64) simSetup) simResult {
	out := simResult{bad: map[uint64][]violation{}}
	for i, s := range parallel(seeds, func(i uint64) *sim {
		seed := uint64(first) + i - 1
		s := newSim(t, seed, setup(seed))
		s.run()
		return &sim{bad: s.bad, courts: s.courts}
	}) {
		if len(s.bad) > 0 {
			out.bad[uint64(first+i)] = s.bad
		}
		out.back = append(out.back, s.back())
	}
	return out
}

// Every fault, many seeds.
func TestSimulation(t *testing.T) {
	for _, nodes := range []int{3, 5} {
		seeds := *simSeeds / 3
		if nodes == 3 {
			seeds = *simSeeds - seeds
		}
		if testing.Short() {
			seeds /= 10
		}
		began := time.Now()
		var back []time.Duration
		for first := 0; first < seeds && !t.Failed(); first += 200 {
			out := simulate(t, *simFirst+first, min(200, seeds-first), func(seed uint64) simSetup { return faulty(seed, nodes) })
			for _, seed := range slices.Sorted(maps.Keys(out.bad)) {
				t.Errorf("%d voters, seed %d: %v", nodes, seed, out.bad[seed])
			}
			back = append(back, out.back...)
		}
		slices.Sort(back)
		n := len(back)
		t.Logf("%d voters: %d seeds in %v; lord and daemons back after p50 %v, p99 %v, max %v",
			nodes, n, time.Since(began).Round(ms), back[n/2].Round(ms), back[n*99/100].Round(ms), back[n-1].Round(ms))
	}
}

// The same seed gives the same run, so that what was seen once can be looked at.
func TestSimulationRepeats(t *testing.T) {
	for seed := uint64(1); seed <= 10; seed++ {
		digest := func() uint64 {
			s := newSim(t, seed, faulty(seed, 3))
			s.run()
			return s.digest
		}
		if a, b := digest(), digest(); a != b {
			t.Errorf("seed %d: two runs differ, %x and %x", seed, a, b)
		}
	}
}
