package memnet

import (
	"net"
	"net/netip"
	"os"
	"sync"
	"time"
)

// packetConn is a simulated UDP socket.
type packetConn struct {
	host  *Host
	addr  netip.AddrPort // the IP is unspecified for a wildcard socket
	inbox receiveQueue
}

// receiveQueue holds the unread datagrams of a socket. When it is full, new datagrams are dropped.
type receiveQueue struct {
	mu           sync.Mutex
	cond         sync.Cond
	queue        []packet
	closed       bool
	readDeadline condDeadline
}

type packet struct {
	data []byte
	from netip.AddrPort
}

const receiveQueueLen = 1024

func (p *packetConn) ReadFrom(b []byte) (int, net.Addr, error) {
	in := &p.inbox
	in.mu.Lock()
	defer in.mu.Unlock()
	for {
		switch {
		case in.closed:
			return 0, nil, &net.OpError{Op: "read", Net: "udp", Err: net.ErrClosed}
		case in.readDeadline.passed():
			return 0, nil, &net.OpError{Op: "read", Net: "udp", Err: os.ErrDeadlineExceeded}
		case len(in.queue) > 0:
			g := in.queue[0]
			in.queue = in.queue[1:]
			return copy(b, g.data), net.UDPAddrFromAddrPort(g.from), nil
		}
		in.cond.Wait()
	}
}

// WriteTo sends a datagram. As on a real network, a lost datagram is not an error.
func (p *packetConn) WriteTo(b []byte, to net.Addr) (int, error) {
	addr, err := netip.ParseAddrPort(to.String())
	if err != nil {
		return 0, &net.OpError{Op: "write", Net: "udp", Err: err}
	}

	p.inbox.mu.Lock()
	closed := p.inbox.closed
	p.inbox.mu.Unlock()
	if closed {
		return 0, &net.OpError{Op: "write", Net: "udp", Err: net.ErrClosed}
	}

	n := p.host.net
	wait := n.latency()
	n.mu.Lock()
	peer, source := p.host.route(addr.Addr())
	lost := peer == nil || n.cut[direction{p.host.name, peer.name}] || n.firewall[firewallRule{direction{p.host.name, peer.name}, "udp"}] ||
		(n.loss > 0 && n.rng.Float64() < n.loss)
	var dest *packetConn
	if !lost {
		dest = peer.packets[addr.Port()]
	}
	n.mu.Unlock()

	if dest == nil {
		return len(b), nil
	}

	g := packet{data: append([]byte(nil), b...), from: netip.AddrPortFrom(source, p.addr.Port())}
	if wait > 0 {
		time.AfterFunc(wait, func() { dest.push(g) })
	} else {
		dest.push(g)
	}
	return len(b), nil
}

func (p *packetConn) push(g packet) {
	p.inbox.mu.Lock()
	defer p.inbox.mu.Unlock()
	if p.inbox.closed || len(p.inbox.queue) >= receiveQueueLen {
		return
	}
	p.inbox.queue = append(p.inbox.queue, g)
	p.inbox.cond.Broadcast()
}

func (p *packetConn) LocalAddr() net.Addr { return net.UDPAddrFromAddrPort(p.addr) }

func (p *packetConn) Close() error {
	p.host.net.mu.Lock()
	if p.host.packets[p.addr.Port()] == p {
		delete(p.host.packets, p.addr.Port())
	}
	p.host.net.mu.Unlock()
	return p.shut()
}

func (p *packetConn) shut() error {
	p.inbox.mu.Lock()
	defer p.inbox.mu.Unlock()
	if p.inbox.closed {
		return net.ErrClosed
	}
	p.inbox.closed = true
	p.inbox.readDeadline.stop()
	p.inbox.cond.Broadcast()
	return nil
}

func (p *packetConn) SetDeadline(t time.Time) error { return p.SetReadDeadline(t) }

func (p *packetConn) SetReadDeadline(t time.Time) error {
	p.inbox.mu.Lock()
	defer p.inbox.mu.Unlock()
	p.inbox.readDeadline.set(t, &p.inbox.cond)
	return nil
}

func (p *packetConn) SetWriteDeadline(time.Time) error { return nil } // writes never block
