// The simulation uses one goroutine per seed, so the race detector would find nothing and make it ten times slower. It
// is excluded from race builds.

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
	simSeeds = flag.Int("sim.seeds", 60, "seeds of the lease simulation: two thirds with three voters, one with five; locks get half as many")
	simFirst = flag.Int("sim.first", 1, "first seed of the lease simulation")
)

// simResult aggregates the results of many simulation runs.
type simResult struct {
	violations    map[uint64][]violation
	recoveryTimes []time.Duration // time until the lord and its daemons ran again after the faults
}

// parallel calls do for 1 to n on all CPUs and returns the results in that order.
func parallel[T any](n int, do func(i uint64) T) []T {
	defer debug.SetGCPercent(debug.SetGCPercent(800)) // runs allocate a lot and retain little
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

// simulate runs the simulation for a range of seeds.
func simulate(t *testing.T, first, seeds int, setup func(seed uint64) simSetup) simResult {
	out := simResult{violations: map[uint64][]violation{}}
	for i, s := range parallel(seeds, func(i uint64) *simulator {
		seed := uint64(first) + i - 1
		s := newSim(t, seed, setup(seed))
		s.run()
		return &simulator{violations: s.violations, legionStates: s.legionStates, lockState: s.lockState}
	}) {
		if len(s.violations) > 0 {
			out.violations[uint64(first+i)] = s.violations
		}
		out.recoveryTimes = append(out.recoveryTimes, s.recoveryTime())
	}
	return out
}

// TestSimulation checks all lease invariants under random faults, for many seeds.
func TestSimulation(t *testing.T) {
	t.Run("legions", func(t *testing.T) {
		checkSeeds(t, *simSeeds, "lord and daemons", func(seed uint64, nodes int) simSetup {
			setup := faultySetup(seed, nodes)
			setup.sickness = seed%2 == 1
			return setup
		})
	})

	t.Run("locks", func(t *testing.T) { checkSeeds(t, *simSeeds/2, "holder and command", lockSetup) })
	for _, name := range []string{"long-leases", "old-backup", "stopped-holders"} {
		t.Run(name, func(t *testing.T) {
			checkSeeds(t, *simSeeds/6, "holder and command", func(seed uint64, nodes int) simSetup {
				setup := lockSetup(seed, nodes)
				setup.maxLease = 20 * time.Second
				setup.restore = name == "old-backup"
				setup.lockStops = name == "stopped-holders"
				return setup
			})
		})
	}
}

// checkSeeds runs two thirds of the seeds with three voters and the rest with five, and logs the recovery times.
func checkSeeds(t *testing.T, total int, recovered string, setup func(seed uint64, nodes int) simSetup) {
	for _, nodes := range []int{3, 5} {
		seeds := total / 3
		if nodes == 3 {
			seeds = total - seeds
		}
		if testing.Short() {
			seeds /= 10
		}

		if seeds == 0 {
			continue
		}
		start := time.Now()
		var back []time.Duration

		for first := 0; first < seeds && !t.Failed(); first += 200 {
			out := simulate(t, *simFirst+first, min(200, seeds-first), func(seed uint64) simSetup { return setup(seed, nodes) })
			for _, seed := range slices.Sorted(maps.Keys(out.violations)) {
				t.Errorf("%d voters, seed %d: %v", nodes, seed, out.violations[seed])
			}
			back = append(back, out.recoveryTimes...)
		}

		slices.Sort(back)
		n := len(back)
		t.Logf("%d voters: %d seeds in %v; %s back after p50 %v, p99 %v, max %v",
			nodes, n, time.Since(start).Round(ms), recovered, back[n/2].Round(ms), back[n*99/100].Round(ms), back[n-1].Round(ms))
	}
}

// A seed must always produce the same run, so that failures can be reproduced.
func TestSimulationIsDeterministic(t *testing.T) {
	for seed := uint64(1); seed <= 10; seed++ {
		digest := func() uint64 {
			setup := faultySetup(seed, 3)
			if seed%3 == 0 {
				setup = lockSetup(seed, 3)
			}
			s := newSim(t, seed, setup)
			s.run()
			return s.digest
		}

		if a, b := digest(), digest(); a != b {
			t.Errorf("seed %d: two runs differ, %x and %x", seed, a, b)
		}
	}
}
