package ratelimit

import (
	"runtime"
	"testing"
	"time"
)

func TestMemoryUsageIsCloseToHeapGrowth(t *testing.T) {
	const keys = 10_000
	minute := window(100, time.Minute)
	for name, tt := range map[string]struct {
		rates   []Rate
		buckets int
	}{
		"one bucket":    {[]Rate{minute}, 1},
		"three buckets": {[]Rate{minute}, 3},
		"ten buckets":   {[]Rate{minute}, 10},
		"two rates":     {[]Rate{minute, {Kind: Day, N: 50}}, 1},
	} {
		t.Run(name, func(t *testing.T) {
			runtime.GC() // with the collection in heapBytes, this empties the sync.Pools
			before := heapBytes()
			r := NewReplica()
			r.Apply(1, 0, encodeInit(Salt{1}))
			for i := range tt.buckets {
				at := time.Duration(i) * 5 * time.Second
				r.Advance(at)
				for key := range keys {
					r.Apply(2, at, benchDebit(key, keys, tt.rates...))
				}
			}

			measured := heapBytes() - before
			estimate := r.MemoryUsage().Total()
			t.Logf("%.0f bytes per key", measured/keys)
			if ratio := float64(estimate) / measured; ratio < 0.8 || ratio > 1.2 {
				t.Errorf("MemoryUsage = %d, but the heap grew by %.0f bytes", estimate, measured)
			}
		})
	}
}
