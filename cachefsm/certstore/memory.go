package certstore

import "github.com/cohortd/cohort/cachefsm/op"

// MemoryUsage estimates the bytes of heap that the store holds. It visits every item, of which each configured name has a few.
func (s *StateMachine) MemoryUsage() op.MemoryUsage {
	bytes := op.MapBytes(s.items)
	for key, it := range s.items {
		bytes += int64(len(key) + cap(it.value))
	}
	return op.MemoryUsage{{Kind: op.PartCertificates, Bytes: bytes}}
}
