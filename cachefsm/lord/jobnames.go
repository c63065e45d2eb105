package lord

// JobNames returns the names of the cron jobs that have records in a legion, in any order. That includes jobs that are no
// longer configured. It is safe for concurrent use.
func (sm *StateMachine) JobNames(legion string) (names []string) {
	sm.mu.RLock()
	defer sm.mu.RUnlock()
	for key := range sm.jobs {
		if key.legion == legion {
			names = append(names, key.name)
		}
	}
	return names
}
