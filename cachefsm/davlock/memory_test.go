package davlock

import (
	"fmt"
	"runtime"
	"strings"
	"testing"
)

func liveHeap() float64 {
	runtime.GC()
	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	return float64(stats.HeapAlloc)
}

func TestMemoryUsageIsCloseToHeapGrowth(t *testing.T) {
	for _, c := range []struct{ depth, ownerBytes int }{{1, 10}, {1, 2000}, {30, 10}} {
		before := liveHeap()
		m := New()
		for i := range 5000 {
			m.set.Put(Lock{
				Token: fmt.Sprintf("urn:uuid:%036d", i),
				Path:  fmt.Sprint(i, strings.Repeat("/dir", c.depth)),
				Owner: strings.Repeat("x", c.ownerBytes),
			})
		}

		measured := liveHeap() - before
		estimate := float64(m.MemoryUsage().Total())
		if estimate < 0.75*measured || estimate > 1.25*measured {
			t.Errorf("%+v: MemoryUsage = %.0f, but the heap grew by %.0f bytes", c, estimate, measured)
		}
	}
}
