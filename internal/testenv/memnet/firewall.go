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

// Forget simulates a stateful firewall that loses its table. The established connections between a host and the other
// hosts silently drop everything from now on, even after Heal. New connections and UDP are unaffected.
func (n *Net) Forget(host string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for c := range n.conns {
		if (c.out.from == host) != (c.out.to == host) {
			c.in.forgotten.Store(true)
			c.out.forgotten.Store(true)
		}
	}
}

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
