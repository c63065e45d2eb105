package cache

import (
	"runtime"
	"testing"
	"time"
)

func liveHeap() int64 {
	var m runtime.MemStats
	runtime.GC()
	runtime.GC() // empties the sync.Pools
	runtime.ReadMemStats(&m)
	return int64(m.HeapAlloc)
}

func TestMemoryUsageIsCloseToHeapGrowth(t *testing.T) {
	for name, tt := range map[string]struct {
		items int
		op    func(i int) []byte
	}{
		"numbers":           {30_000, func(i int) []byte { return Num("c", key(i), 1, 0) }},
		"one expiry":        {30_000, func(i int) []byte { return Num("c", key(i), 1, time.Hour) }},
		"distinct expiries": {30_000, func(i int) []byte { return Num("c", key(i), 1, time.Duration(i+1)*time.Second) }},
		"values of 1 kB":    {5000, func(i int) []byte { return Set("c", key(i), make([]byte, 1000), 0) }},
		"values of 33 kB":   {300, func(i int) []byte { return Set("c", key(i), make([]byte, 33_000), 0) }},
	} {
		t.Run(name, func(t *testing.T) {
			before := liveHeap()
			table := newTable(Spec{Name: "c", Items: million, BlockSize: 64 << 10})
			for i := range tt.items {
				table.Apply(1, start, tt.op(i))
			}

			measured := liveHeap() - before
			estimate := table.MemoryUsage().Total()
			if ratio := float64(estimate) / float64(measured); ratio < 0.8 || ratio > 1.2 {
				t.Errorf("MemoryUsage = %d, but the heap grew by %d bytes", estimate, measured)
			}
		})
	}
}
