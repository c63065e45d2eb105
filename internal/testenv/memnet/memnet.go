// Package memnet simulates a network for cluster tests inside a testing/synctest bubble. It provides hosts with TCP and
// UDP, one-way and two-way partitions, latency, packet loss and host crashes.
//
// It behaves like a real network and not like net.Pipe. A partition does not close a connection; it delays the data
// until it heals, and drops datagrams. A writer blocks once the receive window is full. A dial across a partition
// blocks until its context is done, and a dial to a closed port is refused.
//
// The package starts no goroutines. Data is delivered in the writer's call, or by a timer if there is latency, so
// virtual time advances as soon as all goroutines block. All waits use condition variables and channels created inside
// the bubble, which synctest treats as durably blocked.
package memnet

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"
)

// Net is a simulated network. Its methods are safe for concurrent use within the bubble.
type Net struct {
	mu      sync.Mutex
	hosts   map[string]*Host      // by name; a killed host stays until its name is reused
	cut     map[direction]bool    // blocked directions, by host name
	conns   map[*tcpConn]struct{} // all open connection ends
	rng     *rand.Rand            // for loss and jitter; seeded, so runs are reproducible
	loss    float64               // probability that a datagram is dropped
	delay   time.Duration         // latency of all traffic
	jitter  time.Duration         // maximum additional latency
	changed chan struct{}         // closed when partitions heal or a host is added
	port    uint16                // last ephemeral port assigned

	rates    map[string]int // see Throttle
	firewall map[firewallRule]bool
	dns      func(ctx context.Context, name string) ([]netip.Addr, error)
}

type direction struct{ from, to string }

// Host is a simulated machine with one IP address. It implements cluster.Network.
type Host struct {
	net  *Net
	name string
	ip   netip.Addr

	// Guarded by net.mu.
	down    bool
	bridge  netip.Addr // see SetBridge
	tcp     map[uint16]*tcpListener
	packets map[uint16]*packetConn
}

var (
	errRefused = syscall.ECONNREFUSED
	errReset   = syscall.ECONNRESET
	errDown    = errors.New("memnet: host is down")
)

// New returns an empty network without latency or loss. Test cleanup kills all hosts, so that no goroutine stays
// blocked in a read.
func New(t testing.TB) *Net {
	n := &Net{
		rates:    map[string]int{},
		firewall: map[firewallRule]bool{},
		hosts:    map[string]*Host{},
		cut:      map[direction]bool{},
		conns:    map[*tcpConn]struct{}{},
		rng:      rand.New(rand.NewPCG(1, 2)),
		changed:  make(chan struct{}),
		port:     40000,
	}
	t.Cleanup(n.close)
	return n
}

// Host adds a machine with the given name and IP address. A reused name refers to the new machine and keeps its
// partitions. Host panics if a host with that name or address is still up.
func (n *Net) Host(name, ip string) *Host {
	h := &Host{net: n, name: name, ip: netip.MustParseAddr(ip), tcp: map[uint16]*tcpListener{}, packets: map[uint16]*packetConn{}}
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, other := range n.hosts {
		if !other.down && (other.name == name || other.ip == h.ip) {
			panic(fmt.Sprintf("memnet: %s at %s is still up", other.name, other.ip))
		}
	}
	n.hosts[name] = h
	close(n.changed) // wake pending dials to this address
	n.changed = make(chan struct{})
	return h
}

// Seed reseeds the random source for loss and jitter.
func (n *Net) Seed(seed uint64) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.rng = rand.New(rand.NewPCG(seed, 2))
}

// Loss sets the probability that a datagram is dropped. Connections are not affected, because TCP retransmits.
func (n *Net) Loss(probability float64) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.loss = probability
}

// Delay sets the latency of all later traffic to delay plus a random amount below jitter. Datagrams may then be
// reordered; the bytes of a connection never are.
func (n *Net) Delay(delay, jitter time.Duration) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.delay = delay
	n.jitter = jitter
}

// Throttle limits the rate at which each connection delivers later data to a host. A rate of 0 removes the limit.
// Connections do not compete for the rate, and datagrams are not affected.
func (n *Net) Throttle(to string, bytesPerSecond int) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.rates[to] = bytesPerSecond
}

// transmissionTime returns how long a connection needs to transmit size bytes to a host, without the latency.
func (n *Net) transmissionTime(to string, size int) time.Duration {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.rates[to] == 0 {
		return 0
	}
	return time.Duration(size) * time.Second / time.Duration(n.rates[to])
}

// Cut partitions two hosts from each other, in both directions.
func (n *Net) Cut(a, b string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.cut[direction{a, b}] = true
	n.cut[direction{b, a}] = true
}

// CutOneWay blocks traffic from one host to the other and leaves the reverse direction open. New connections fail in
// both directions, because the handshake needs both.
func (n *Net) CutOneWay(from, to string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.cut[direction{from, to}] = true
}

// Isolate partitions a host from all hosts that currently exist.
func (n *Net) Isolate(name string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for other := range n.hosts {
		if other != name {
			n.cut[direction{name, other}] = true
			n.cut[direction{other, name}] = true
		}
	}
}

// Heal removes all partitions and firewall rules. Delayed connection data is delivered at once.
func (n *Net) Heal() {
	n.mu.Lock()
	clear(n.cut)
	clear(n.firewall)
	close(n.changed)
	n.changed = make(chan struct{})
	conns := n.openConns()
	n.mu.Unlock()
	for _, c := range conns {
		c.out.deliver()
		c.in.deliver() // the peer's end may already be closed
	}
}

// Kill simulates kill -9 of all processes on a host. Its sockets close, its calls fail, and its peers get a connection
// reset unless a partition blocks it. To simulate a power loss, call Isolate and then Kill. The name can be reused
// afterwards.
func (n *Net) Kill(name string) {
	n.mu.Lock()
	h := n.hosts[name]
	if h == nil || h.down {
		n.mu.Unlock()
		return
	}

	h.down = true
	var mine []*tcpConn
	for c := range n.conns {
		if c.host == h {
			mine = append(mine, c)
		}
	}

	listeners := h.tcp
	packets := h.packets
	h.tcp = map[uint16]*tcpListener{}
	h.packets = map[uint16]*packetConn{}
	n.mu.Unlock()
	for _, l := range listeners {
		l.shut()
	}

	for _, p := range packets {
		p.shut()
	}

	for _, c := range mine {
		c.reset()
	}
}

func (n *Net) close() {
	n.mu.Lock()
	var names []string
	for name := range n.hosts {
		names = append(names, name)
	}
	n.mu.Unlock()
	for _, name := range names {
		n.Kill(name)
	}
	n.Heal() // deliver the resets that partitions delayed
}

// openConns returns all open connection ends. The caller holds n.mu.
func (n *Net) openConns() []*tcpConn {
	out := make([]*tcpConn, 0, len(n.conns))
	for c := range n.conns {
		out = append(out, c)
	}
	return out
}

// reachable reports whether traffic currently passes from one host to the other.
func (n *Net) reachable(from, to string) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return !n.cut[direction{from, to}]
}

// latency returns the delay, including jitter, for data sent now.
func (n *Net) latency() time.Duration {
	n.mu.Lock()
	defer n.mu.Unlock()
	d := n.delay
	if n.jitter > 0 {
		d += time.Duration(n.rng.Int64N(int64(n.jitter)))
	}
	return d
}

// hostAt returns the running host with the given address, or nil. The caller holds n.mu.
func (n *Net) hostAt(ip netip.Addr) *Host {
	for _, h := range n.hosts {
		if h.ip == ip && !h.down {
			return h
		}
	}
	return nil
}

// nextPort returns an unused ephemeral port. The caller holds n.mu.
func (n *Net) nextPort() uint16 {
	n.port++
	return n.port
}

// Name returns the host's name.
func (h *Host) Name() string { return h.name }

// Addresses returns the loopback address and the host's IP address.
func (h *Host) Addresses() ([]netip.Addr, error) {
	return []netip.Addr{netip.MustParseAddr("127.0.0.1"), h.ip}, nil
}

// SourceAddr returns the host's IP address, whatever the destination.
func (h *Host) SourceAddr(netip.Addr) (netip.Addr, error) { return h.ip, nil }

// SetBridge gives the host an address that only the host itself reaches, like that of a container bridge. Addresses does
// not list it.
func (h *Host) SetBridge(ip string) {
	h.net.mu.Lock()
	defer h.net.mu.Unlock()
	h.bridge = netip.MustParseAddr(ip)
}

// route returns the running host that receives this host's traffic to ip, or nil, and the source address of that traffic.
// The caller holds h.net.mu.
func (h *Host) route(ip netip.Addr) (peer *Host, source netip.Addr) {
	if ip == h.bridge {
		return h, ip
	}
	return h.net.hostAt(ip), h.ip
}

// Dial connects to a TCP port on any host, including this one. During a partition it blocks until ctx is done.
func (h *Host) Dial(ctx context.Context, addr string) (net.Conn, error) {
	c, err := h.dial(ctx, addr)
	if err != nil {
		return nil, &net.OpError{Op: "dial", Net: "tcp", Err: err}
	}
	return c, nil
}

func (h *Host) dial(ctx context.Context, addr string) (net.Conn, error) {
	to, err := netip.ParseAddrPort(addr)
	if err != nil {
		return nil, err
	}

	if err := h.waitForRoute(ctx, to.Addr()); err != nil {
		return nil, err
	}

	if d := h.net.latency(); d > 0 {
		t := time.NewTimer(2 * d)
		defer t.Stop()
		select {
		case <-t.C:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
	return h.connect(to)
}

// RoundTrip returns the time that a packet and its answer take, which is the same for all connections.
func (h *Host) RoundTrip(net.Conn) time.Duration { return 2 * h.net.latency() }

// waitForRoute blocks until traffic passes to and from ip. It fails if this host is down or ctx is done.
func (h *Host) waitForRoute(ctx context.Context, ip netip.Addr) error {
	for {
		h.net.mu.Lock()
		peer, _ := h.route(ip)
		changed := h.net.changed
		down := h.down
		name := h.net.nameOf(ip)
		routable := !h.net.cut[direction{h.name, name}] && !h.net.cut[direction{name, h.name}] &&
			!h.net.firewall[firewallRule{direction{h.name, name}, "tcp"}]
		h.net.mu.Unlock()
		switch {
		case down:
			return errDown
		case ctx.Err() != nil:
			return ctx.Err()
		case routable && (peer != nil || name != ""):
			return nil
		}

		select {
		case <-changed:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// nameOf returns the name of the host that has or had the address ip, or "". The caller holds n.mu.
func (n *Net) nameOf(ip netip.Addr) string {
	if h := n.hostAt(ip); h != nil {
		return h.name
	}
	for _, h := range n.hosts {
		if h.ip == ip {
			return h.name
		}
	}
	return ""
}

func (h *Host) connect(to netip.AddrPort) (net.Conn, error) {
	n := h.net
	n.mu.Lock()
	if h.down {
		n.mu.Unlock()
		return nil, errDown
	}

	peer, source := h.route(to.Addr())
	if peer == nil || peer.tcp[to.Port()] == nil {
		n.mu.Unlock()
		return nil, errRefused // the kernel of a killed host still refuses connections
	}

	l := peer.tcp[to.Port()]
	near, far := newPair(n, h, peer, netip.AddrPortFrom(source, n.nextPort()), to)
	n.conns[near] = struct{}{}
	n.conns[far] = struct{}{}
	n.mu.Unlock()
	if !l.push(far) {
		far.reset()
		near.reset()
		return nil, errRefused
	}
	return near, nil
}

// Listen opens a TCP port. addr is "IP:port" or ":port"; port 0 selects a free port.
func (h *Host) Listen(addr string) (net.Listener, error) {
	h.net.mu.Lock()
	defer h.net.mu.Unlock()
	free, err := h.bindAddr(addr, func(p uint16) bool { return h.tcp[p] != nil })
	if err != nil {
		return nil, &net.OpError{Op: "listen", Net: "tcp", Err: err}
	}
	l := &tcpListener{host: h, addr: free}
	l.cond.L = &l.mu
	h.tcp[free.Port()] = l
	return l, nil
}

// ListenPacket opens a UDP port. addr is as for Listen.
func (h *Host) ListenPacket(addr string) (net.PacketConn, error) {
	h.net.mu.Lock()
	defer h.net.mu.Unlock()
	free, err := h.bindAddr(addr, func(p uint16) bool { return h.packets[p] != nil })
	if err != nil {
		return nil, &net.OpError{Op: "listen", Net: "udp", Err: err}
	}
	p := &packetConn{host: h, addr: free}
	p.inbox.cond.L = &p.inbox.mu
	h.packets[free.Port()] = p
	return p, nil
}

// bindAddr parses addr and checks that this host can bind it. The caller holds h.net.mu.
func (h *Host) bindAddr(addr string, taken func(uint16) bool) (free netip.AddrPort, err error) {
	if h.down {
		return free, errDown
	}
	if strings.HasPrefix(addr, ":") {
		addr = "0.0.0.0" + addr
	}

	free, err = netip.ParseAddrPort(addr)
	switch {
	case err != nil:
	case !free.Addr().IsUnspecified() && free.Addr() != h.ip:
		err = syscall.EADDRNOTAVAIL
	case free.Port() == 0:
		free = netip.AddrPortFrom(free.Addr(), h.net.nextPort())
	case taken(free.Port()):
		err = syscall.EADDRINUSE
	}
	return free, err
}
