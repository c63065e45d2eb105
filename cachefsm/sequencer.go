package cachefsm

import (
	"slices"
	"sync"
)

// sequencer numbers the ops of one client, and tracks the chunks whose results the client still awaits. It is safe for
// concurrent use.
type sequencer struct {
	mu      sync.Mutex
	last    uint64
	awaited []uint64 // the first sequence number of each such chunk, ascending
}

// begin reserves count sequence numbers, and returns the values for op.Chunk.First and op.Chunk.Oldest. The caller must call end
// once it has the results, or has given up on them.
func (s *sequencer) begin(count int) (first, oldest uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	first = s.last + 1
	s.last += uint64(count)
	s.awaited = append(s.awaited, first)
	return first, s.awaited[0]
}

// end records that the chunk that begins at first will not be sent again.
func (s *sequencer) end(first uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if i := slices.Index(s.awaited, first); i >= 0 {
		s.awaited = slices.Delete(s.awaited, i, i+1)
	}
}

// highest returns the highest sequence number that was reserved.
func (s *sequencer) highest() uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.last
}
