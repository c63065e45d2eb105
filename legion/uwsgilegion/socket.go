package uwsgilegion

import (
	"errors"
	"fmt"
	"net"
	"net/netip"

	"golang.org/x/net/ipv4"
)

var broadcastAddr = netip.AddrFrom4([4]byte{255, 255, 255, 255})

// TryListen opens and closes the socket that a member with the given address would use.
func TryListen(addr netip.AddrPort) error {
	conn, err := listen(Config{Addr: addr}.withDefaults())
	if err != nil {
		return err
	}
	return conn.Close()
}

// Conflict reports whether two members on one machine cannot listen on a and b at the same time.
func Conflict(a, b netip.AddrPort) bool {
	// A multicast socket is bound to all interfaces, but shares its port with other multicast sockets.
	wildcard := func(ip netip.Addr) bool { return ip.IsUnspecified() || ip.IsMulticast() || ip == broadcastAddr }
	if a.Port() != b.Port() || (a.Addr().IsMulticast() && b.Addr().IsMulticast()) {
		return false
	}
	return a == b || wildcard(a.Addr()) || wildcard(b.Addr())
}

// listen opens the socket of a member. Several members on one machine can share a multicast address.
func listen(cfg Config) (net.PacketConn, error) {
	addr := net.UDPAddrFromAddrPort(cfg.Addr)
	var conn *net.UDPConn
	var err error
	if cfg.Addr.Addr().IsMulticast() {
		if conn, err = net.ListenMulticastUDP("udp4", nil, addr); err != nil {
			return nil, fmt.Errorf("%w (multicast needs a route to the group, such as a default route)", err)
		}
	} else {
		if cfg.Addr.Addr() == broadcastAddr {
			addr.IP = nil // also receive subnet broadcasts and unicast, as uWSGI does
		}
		if conn, err = net.ListenUDP("udp4", addr); err != nil {
			return nil, err
		}
	}

	// ListenMulticastUDP turns loopback off, which would hide the members on this machine from each other.
	options := ipv4.NewPacketConn(conn)
	if err := errors.Join(options.SetMulticastLoopback(true), options.SetMulticastTTL(cfg.MulticastTTL)); err != nil {
		conn.Close()
		return nil, fmt.Errorf("set multicast options: %w", err)
	}
	return conn, nil
}
