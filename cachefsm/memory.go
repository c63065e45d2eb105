package cachefsm

// memoryReporter is implemented by a StateMachine that can become large.
type memoryReporter interface {
	// MemoryUsage estimates the bytes of heap that the state holds. It may be called concurrently with reads.
	MemoryUsage() int64
}

func memoryUsage(state StateMachine) int64 {
	if r, ok := state.(memoryReporter); ok {
		return r.MemoryUsage()
	}
	return 0
}

// MemoryUsage implements memoryReporter.
func (ss sections) MemoryUsage() (bytes int64) {
	for _, s := range ss {
		bytes += memoryUsage(s.state)
	}
	return bytes
}

// MemoryUsage estimates the bytes of heap that the local replica holds. The estimate differs between replicas.
func (g *Group) MemoryUsage() int64 {
	g.fsm.mu.RLock()
	defer g.fsm.mu.RUnlock()
	return memoryUsage(g.fsm.state)
}
