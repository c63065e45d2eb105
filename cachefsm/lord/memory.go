package lord

import "github.com/cohortd/cohort/cachefsm/op"

// nodeIDBytes is the size of the allocation for a node ID.
const nodeIDBytes = 48

// MemoryUsage estimates the bytes of heap that the leases, locks and cron records hold.
func (sm *StateMachine) MemoryUsage() op.MemoryUsage {
	sm.mu.RLock()
	defer sm.mu.RUnlock()

	leases := op.MapBytes(sm.legions) + op.MapBytes(sm.locks) + op.MapBytes(sm.lockExits)
	for _, s := range sm.legions {
		leases += s.referencedBytes()
	}
	for _, l := range sm.locks {
		leases += l.referencedBytes() + op.SliceBytes(l.Waiters) + int64(len(l.Waiters))*nodeIDBytes
	}
	for name, exit := range sm.lockExits {
		leases += int64(len(name) + len(exit.Node))
	}

	runs := op.MapBytes(sm.jobs)
	for key, j := range sm.jobs {
		runs += int64(len(key.legion)+len(key.name)) + op.SliceBytes(j.Runs)
		for i := range j.Runs {
			r := &j.Runs[i]
			runs += int64(len(r.Node) + len(r.Outcome) + len(r.Error) + len(r.Output))
		}
	}
	return op.MemoryUsage{{Kind: op.PartLeases, Bytes: leases}, {Kind: op.PartCronRuns, Bytes: runs}}
}

// referencedBytes estimates the strings and maps of s.
func (s State) referencedBytes() int64 {
	bytes := int64(len(s.Legion) + len(s.Holder) + len(s.Successor) + len(s.LastFailure))
	bytes += nodeMapBytes(s.Dead) + nodeMapBytes(s.Suspended) + nodeMapBytes(s.Standing.HoldDowns) + nodeMapBytes(s.Standing.Unlord)
	for _, result := range s.Standing.Unlord {
		bytes += int64(len(result.Failure))
	}
	return bytes
}

func nodeMapBytes[V any](byNodeID map[string]V) int64 {
	return op.MapBytes(byNodeID) + int64(len(byNodeID))*nodeIDBytes
}
