package cachefsm

import (
	"unsafe"

	"github.com/cohortd/cohort/cachefsm/op"
)

// memoryReporter is implemented by every StateMachine of a node.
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
	return append(memoryUsage(g.fsm.state), op.MemoryPart{Kind: op.PartSessions, Bytes: g.fsm.sessions.memoryUsage()})
}

func (t *sessionTable) memoryUsage() int64 {
	bytes := op.MapBytes(t.all)
	for _, s := range t.all {
		bytes += int64(unsafe.Sizeof(*s)) + int64(len(s.client)+s.allocatedBytes())
	}
	return bytes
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
