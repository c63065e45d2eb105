package cachefsm

import "github.com/cohortd/cohort/cachefsm/op"

// memoryReporter is implemented by a StateMachine that can become large.
type memoryReporter interface {
	// MemoryUsage estimates the bytes of heap that the state holds. It may be called concurrently with reads.
	MemoryUsage() op.MemoryUsage
}

func memoryUsage(state StateMachine) op.MemoryUsage {
	if r, ok := state.(memoryReporter); ok {
		return r.MemoryUsage()
	}
	return nil
}

// MemoryUsage implements memoryReporter.
func (ss sections) MemoryUsage() (usage op.MemoryUsage) {
	for _, s := range ss {
		usage = append(usage, memoryUsage(s.state)...)
	}
	return usage
}

// MemoryUsage estimates the bytes of heap that the local replica holds. The estimate differs between replicas.
func (g *Group) MemoryUsage() op.MemoryUsage {
	g.fsm.mu.RLock()
	defer g.fsm.mu.RUnlock()
	return memoryUsage(g.fsm.state)
}

// MemoryUsage estimates the bytes of heap that the store holds. It first removes what has expired, as a read does.
func (l *LocalStore) MemoryUsage() op.MemoryUsage {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.table.Timed() {
		l.advance()
	}
	return memoryUsage(l.table)
}
