package legion

// MoveCheck states whether this node must wait for a singleton to leave another legion; see package moves. The zero value
// permits the node to become lord. A node that is lord continues in any case.
type MoveCheck struct {
	// Pending means that the result is not known yet. The node can be elected, so that a check that passes delays no
	// election, but it is granted no lease and replaces no lord.
	Pending bool
	// Conflict says which node has which singleton in another legion. This node is then no candidate.
	Conflict string
}

// passed reports whether the node may accept a lease.
func (c MoveCheck) passed() bool { return c == MoveCheck{} }

// applyTo adds the result to the state that this node announces.
func (c MoveCheck) applyTo(self *Member) {
	self.ChecksMoves = c.Pending
	self.GateClosed = self.GateClosed || c.Pending
	if c.Conflict != "" && !self.Lord && !self.Stuck {
		self.AwaitsMove = true
		self.Health.Reason = c.Conflict
	}
}

// KnowsCandidate reports whether the latest announcement of the node id had a valor above 0. That node may have left since.
func (l *Legion) KnowsCandidate(id string) bool {
	node, err := parseUUID(id)
	if err != nil {
		return false
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	latest := l.memberSet.latest[node]
	return latest != nil && latest.valor > 0
}
