package history

import "github.com/cohortd/cohort/cachefsm/op"

// MemoryUsage estimates the bytes of heap that the history holds.
func (sm *StateMachine) MemoryUsage() op.MemoryUsage {
	const namesBytes = 64 // a node ID and a name

	sm.mu.RLock()
	defer sm.mu.RUnlock()
	bytes := op.SliceBytes(sm.events) + op.SliceBytes(sm.pending) + op.MapBytes(sm.members) + op.MapBytes(sm.lordships)
	bytes += int64(len(sm.pending)+len(sm.members)+len(sm.lordships)) * namesBytes
	for i := range sm.events {
		e := &sm.events[i]
		bytes += int64(len(e.Node) + len(e.Legion) + len(e.Daemon) + len(e.Lock) + len(e.Job) + len(e.OldLord))
		bytes += int64(len(e.Kind) + len(e.Cause) + len(e.Detail))
	}
	return op.MemoryUsage{{Kind: op.PartEvents, Bytes: bytes}}
}
