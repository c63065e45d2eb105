//go:build !race

package legion

import (
	"maps"
	"slices"
	"testing"
	"time"
)

// TestSimulationWithUnlordHooks adds unlord hooks that take seconds or fail. Two thirds of the seeds have a cleanup time,
// and half of them block.
func TestSimulationWithUnlordHooks(t *testing.T) {
	out := simulate(t, *simFirst, *simSeeds, func(seed uint64) simSetup {
		setup := faultySetup(seed, 3)
		setup.timing.Cleanup = time.Duration(seed%3) * 2 * time.Second
		setup.slowUnlord, setup.block = 6*time.Second, seed/3%2 == 0
		return setup
	})
	for _, seed := range slices.Sorted(maps.Keys(out.violations)) {
		t.Errorf("seed %d: %v", seed, out.violations[seed])
	}
}
