package proxy

import "slices"

// takeTurn returns the address of the upstream whose turn it is, and passes the turn on. It skips upstreams that have
// recently failed, unless all have.
func (g *Group) takeTurn() string {
	usable, _ := g.endpoints()
	if len(usable) == 0 {
		return ""
	}
	return usable[g.nextIndex(usable)].String()
}

// endpoints returns the upstreams of the group, with each host name replaced by its addresses, and the names that have none.
func (g *Group) endpoints() (usable, unresolved []endpoint) {
	for _, addr := range g.addrs {
		name := g.names[addr]
		if name == nil {
			usable = append(usable, direct(addr))
			continue
		}

		current := name.endpoints()
		usable = append(usable, current...)
		if len(current) == 0 {
			unresolved = append(unresolved, endpoint{addr: addr, name: name})
		}
	}
	return usable, unresolved
}

// nextIndex returns the index of the next upstream that has not recently failed. It uses up the turns of those that it
// skips; otherwise their successor would be chosen again for each of them.
func (g *Group) nextIndex(all []endpoint) int {
	n := uint32(len(all))
	for skipped := uint32(0); ; skipped++ {
		if i := g.next.Add(1) % n; skipped == n || !g.proxy.isDown(all[i].String()) {
			return int(i)
		}
	}
}

// rebalance moves the upstream that should take the retry after a failure to the front of rest. A retry takes a turn
// like a new request. Otherwise one upstream would get every request that finds its predecessor down.
func (p *Proxy) rebalance(failed Candidate, rest []Candidate) {
	g := failed.group
	if rest[0].group != g || p.isDown(rest[0].to.String()) {
		return // the group has no healthy upstream left
	}
	addr := g.takeTurn()
	if i := slices.IndexFunc(rest, func(c Candidate) bool { return c.group == g && c.to.String() == addr }); i > 0 {
		chosen := rest[i]
		copy(rest[1:], rest[:i])
		rest[0] = chosen
	}
}
