package cachefsm

import (
	"bytes"
	"fmt"
	"io"
	"slices"
	"testing"

	"github.com/cohortd/cohort/cachefsm/op"
	"github.com/cohortd/cohort/internal/testenv/heaptest"
)

// written returns the output of write.
func written(write func(io.Writer) error) []byte {
	var b bytes.Buffer
	_ = write(&b) // a bytes.Buffer does not fail
	return b.Bytes()
}

func TestEveryStateMachineReportsItsMemory(t *testing.T) {
	for _, s := range slices.Concat(NewControlState().sections, NewCacheState().sections) {
		if _, ok := s.state.(memoryReporter); !ok {
			t.Errorf("%T lacks the method MemoryUsage", s.state)
		}
	}
}

func TestSessionMemoryUsageIsCloseToHeapGrowth(t *testing.T) {
	const clients, firstBatch = 200, 1000
	ops := slices.Repeat([][]byte{inc("k")}, firstBatch)
	for _, lastBatch := range []int{100, firstBatch} {
		g := &Group{fsm: newCacheFSM()}
		heaptest.CheckEstimate(t, "sessions", func() int64 { return g.MemoryUsage().Total() }, func() {
			for i := range clients {
				client := fmt.Sprint("client", i)
				g.fsm.apply(2, 1, chunkOf(client, 1, ops...), awaitingChunkOf(client, firstBatch+1, firstBatch+1, ops[:lastBatch]...))
			}
		})

		if size := g.fsm.sessions.memoryUsage() / int64(clients*lastBatch); size > 32 {
			t.Errorf("each result of a last batch of %d takes %d bytes", lastBatch, size)
		}
	}
}

func TestCachedResultDoesNotPinItsBuffer(t *testing.T) {
	m := newCacheFSM()
	heaptest.CheckEstimate(t, "results", func() int64 { return m.sessions.memoryUsage() }, func() {
		for seq := range uint64(2000) {
			buffer := make([]byte, 4096)
			m.sessions.open([]byte("a"), 1).cacheResult(seq+1, op.Result{Bytes: buffer[:200:200]})
		}
	})
}

func TestCapturedSessionsIgnoreLaterOps(t *testing.T) {
	m := newCacheFSM()
	m.apply(2, 1, chunkOf("a", 2, slices.Repeat([][]byte{inc("k")}, 20)...))

	// The first chunk inserts a result before the others, and the second drops some.
	for _, chunk := range [][]byte{chunkOf("a", 1, inc("k")), awaitingChunkOf("a", 22, 5, inc("k"))} {
		captured := m.sessions.snapshot()
		want := written(captured)
		m.apply(3, 1, chunk)
		if got := written(captured); !bytes.Equal(got, want) {
			t.Errorf("the captured sessions changed from %x to %x", want, got)
		}
		if got := m.apply(4, 1, chunkOf("a", 10, inc("k"))).results[0]; got.Num != 9 {
			t.Errorf("a retry returned %+v, want 9", got)
		}
	}
}
