package connlimit

import (
	"runtime"
	"runtime/metrics"
)

// Heap is the memory of the Go runtime.
type Heap interface {
	// Read returns the bytes that the last collection found reachable, and the bytes that are allocated now, which include
	// garbage. Both include the goroutine stacks.
	Read() (live, allocated int64)
	// Collect runs a garbage collection, and returns when it is complete.
	Collect()
}

// runtimeHeap is the Heap of this process.
type runtimeHeap struct{}

func (runtimeHeap) Read() (live, allocated int64) {
	samples := []metrics.Sample{
		{Name: "/gc/heap/live:bytes"},
		{Name: "/memory/classes/heap/objects:bytes"},
		{Name: "/memory/classes/heap/stacks:bytes"},
	}
	metrics.Read(samples)

	stacks := samples[2].Value.Uint64()
	return int64(samples[0].Value.Uint64() + stacks), int64(samples[1].Value.Uint64() + stacks)
}

func (runtimeHeap) Collect() { runtime.GC() }
