package davlock

import "github.com/cohortd/cohort/cachefsm/op"

// MemoryUsage estimates the bytes of heap that the locks hold.
func (m *StateMachine) MemoryUsage() op.MemoryUsage {
	const (
		lockBytes = 300 // without its strings, but with its places in the maps and the heap
		pathBytes = 48  // an entry of Set.subtreeCount
	)

	m.mu.RLock()
	defer m.mu.RUnlock()
	bytes := int64(m.set.totalBytes)
	bytes += int64(m.set.Len()) * lockBytes
	bytes += int64(len(m.set.subtreeCount)) * pathBytes
	bytes += op.MapBytes(m.set.principalCount)
	return op.MemoryUsage{{Kind: op.PartLocks, Bytes: bytes}}
}
