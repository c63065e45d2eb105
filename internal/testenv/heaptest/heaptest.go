// Package heaptest compares estimates of memory with the measured heap.
package heaptest

import (
	"runtime"
	"testing"
)

// CheckEstimate fails the test unless estimate grows by as many bytes as the live heap while fill runs, within 25 %.
// The test must not be parallel.
func CheckEstimate(t *testing.T, name string, estimate func() int64, fill func()) {
	t.Helper()
	estimateBefore := estimate()
	heapBefore := liveBytes()
	fill()
	measured := liveBytes() - heapBefore
	estimated := estimate() - estimateBefore

	t.Logf("%s: estimated %d bytes, measured %d", name, estimated, measured)
	if estimated < measured*3/4 || estimated > measured*5/4 {
		t.Errorf("%s: the estimate differs from the heap by more than 25 %%", name)
	}
}

func liveBytes() int64 {
	runtime.GC()
	runtime.GC() // the second collection empties the sync.Pools
	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	return int64(stats.HeapAlloc)
}
