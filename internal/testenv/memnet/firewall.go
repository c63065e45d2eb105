package memnet

// firewallRule drops one protocol in one direction. For TCP, the direction is that of the dial.
type firewallRule struct {
	direction
	network string
}

// DropUDP drops the datagrams from one host to the other until Heal. TCP is unaffected.
func (n *Net) DropUDP(from, to string) { n.addRule(firewallRule{direction{from, to}, "udp"}) }

// DropTCP blocks the new and established connections that one host dials to the other until Heal. UDP and connections
// dialed in the opposite direction are unaffected.
func (n *Net) DropTCP(from, to string) { n.addRule(firewallRule{direction{from, to}, "tcp"}) }

func (n *Net) addRule(r firewallRule) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.firewall[r] = true
}

// dropsTCP reports whether DropTCP applies to a connection that was dialed in the given direction.
func (n *Net) dropsTCP(dialed direction) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.firewall[firewallRule{dialed, "tcp"}]
}
