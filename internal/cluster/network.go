package cluster

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"os"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// Network abstracts the system's network, so that tests can use an in-memory one.
type Network interface {
	Listen(addr string) (net.Listener, error)                // TCP
	ListenPacket(addr string) (net.PacketConn, error)        // UDP
	Dial(ctx context.Context, addr string) (net.Conn, error) // TCP
	Addresses() ([]netip.Addr, error)                        // addresses of the interfaces that are up
	SourceAddr(to netip.Addr) (netip.Addr, error)            // local address of the route to a destination
	RoundTrip(conn net.Conn) time.Duration                   // of a connection from Dial; 0 if unknown

	LookupHost(ctx context.Context, host string) ([]netip.Addr, error) // DNS
}

// systemNetwork is the operating system's network.
type systemNetwork struct{}

// tcpUserTimeout is how long a connection may go without acknowledgment. A crashed machine does not reset its
// connections, so a snapshot transfer would otherwise hang for the kernel's default of about 15 minutes.
const tcpUserTimeout = 10 * time.Second

var tcpKeepAlive = net.KeepAliveConfig{Enable: true, Idle: tcpUserTimeout / 4, Interval: tcpUserTimeout / 4, Count: 3}

// maxPacketPayload is the most data in one TCP segment or UDP packet. With the headers of IPv6 and TCP, that makes 1,280 bytes,
// the smallest MTU that IPv6 permits (RFC 8200, section 5). Some clouds and tunnels drop larger packets without the ICMP error
// that path MTU discovery needs. The shorter header of UDP leaves room for the checksum that memberlist adds.
const maxPacketPayload = 1280 - 40 - 20

// setTCPOptions sets TCP_USER_TIMEOUT and TCP_MAXSEG on a socket. Accepted connections inherit them from their listener. The
// segment size limits both directions, so it also covers a guardian that sends a release ticket.
func setTCPOptions(_, _ string, c syscall.RawConn) (err error) {
	failed := c.Control(func(fd uintptr) {
		err = errors.Join(
			unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(tcpUserTimeout/time.Millisecond)),
			unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_MAXSEG, maxPacketPayload),
		)
	})
	return errors.Join(err, failed)
}

func (systemNetwork) Listen(addr string) (net.Listener, error) {
	return (&net.ListenConfig{Control: setTCPOptions, KeepAliveConfig: tcpKeepAlive}).Listen(context.Background(), "tcp", addr)
}

func (systemNetwork) ListenPacket(addr string) (net.PacketConn, error) {
	return net.ListenPacket("udp", addr)
}

func (systemNetwork) Dial(ctx context.Context, addr string) (net.Conn, error) {
	return (&net.Dialer{Control: setTCPOptions, KeepAliveConfig: tcpKeepAlive}).DialContext(ctx, "tcp", addr)
}

// RoundTrip returns the kernel's measurement. The duration of Dial cannot replace it, because that includes the time for which
// this process waits for a CPU.
func (systemNetwork) RoundTrip(conn net.Conn) (roundTrip time.Duration) {
	raw, err := conn.(*net.TCPConn).SyscallConn()
	if err != nil {
		return 0
	}

	_ = raw.Control(func(fd uintptr) { // fails only if the connection is closed
		if info, err := unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO); err == nil {
			roundTrip = time.Duration(info.Rtt) * time.Microsecond
		}
	})
	return roundTrip
}

func (systemNetwork) SourceAddr(to netip.Addr) (netip.Addr, error) {
	c, err := net.DialUDP("udp", nil, net.UDPAddrFromAddrPort(netip.AddrPortFrom(to, 9))) // connecting a UDP socket sends nothing
	if err != nil {
		return netip.Addr{}, err
	}
	defer c.Close()
	return c.LocalAddr().(*net.UDPAddr).AddrPort().Addr().Unmap(), nil
}

func (systemNetwork) Addresses() ([]netip.Addr, error) {
	interfaces, err := net.Interfaces()
	if err != nil {
		return nil, err
	}

	var out []netip.Addr
	for _, i := range interfaces {
		if i.Flags&net.FlagUp == 0 {
			continue
		}
		addrs, err := i.Addrs()
		if err != nil {
			continue // the interface has just been removed
		}
		for _, a := range addrs {
			if p, err := netip.ParsePrefix(a.String()); err == nil {
				out = append(out, p.Addr())
			}
		}
	}
	return out, nil
}

// InheritedNetwork returns the system's network with a TCP and a UDP socket inherited from the previous binary. The
// first Listen or ListenPacket call reuses the socket if its address matches, and closes the file in either case.
func InheritedNetwork(tcp, udp *os.File) Network { return &inheritedNetwork{tcp: tcp, udp: udp} }

type inheritedNetwork struct {
	systemNetwork
	tcp, udp *os.File
}

func (i *inheritedNetwork) Listen(addr string) (net.Listener, error) {
	if i.tcp != nil {
		l, err := net.FileListener(i.tcp)
		i.tcp.Close() // FileListener duplicated the descriptor
		i.tcp = nil
		if err == nil && isBoundTo(l.Addr(), addr) {
			return l, nil
		}
		if err == nil {
			l.Close()
		}
	}
	return i.systemNetwork.Listen(addr)
}

func (i *inheritedNetwork) ListenPacket(addr string) (net.PacketConn, error) {
	if i.udp != nil {
		c, err := net.FilePacketConn(i.udp)
		i.udp.Close() // FilePacketConn duplicated the descriptor
		i.udp = nil
		if err == nil && isBoundTo(c.LocalAddr(), addr) {
			return c, nil
		}
		if err == nil {
			c.Close()
		}
	}
	return i.systemNetwork.ListenPacket(addr)
}

// isBoundTo reports whether a socket's bound address matches the listen address addr. Port 0 matches any port.
func isBoundTo(bound net.Addr, addr string) bool {
	have, err := netip.ParseAddrPort(bound.String())
	want, err2 := net.ResolveTCPAddr("tcp", addr)
	if err != nil || err2 != nil {
		return false
	}
	ip, ok := netip.AddrFromSlice(want.IP)
	ip = ip.Unmap()
	same := unmap(have).Addr() == ip || (have.Addr().IsUnspecified() && (!ok || ip.IsUnspecified()))
	return same && (want.Port == 0 || want.Port == int(have.Port()))
}

// hostResolver resolves a host name to IP addresses. With an error, it may return the addresses of an earlier lookup.
type hostResolver func(ctx context.Context, host string) ([]netip.Addr, error)

// resolve converts host:port to addresses. An IP literal needs no DNS lookup.
func (r hostResolver) resolve(ctx context.Context, hostPort string) ([]netip.AddrPort, error) {
	if a, err := netip.ParseAddrPort(hostPort); err == nil {
		return []netip.AddrPort{unmap(a)}, nil
	}

	host, port, err := net.SplitHostPort(hostPort)
	if err != nil {
		return nil, err
	}

	p, err := net.DefaultResolver.LookupPort(ctx, "tcp", port)
	if err != nil {
		return nil, err
	}

	ips, err := r(ctx, host)
	out := make([]netip.AddrPort, 0, len(ips))
	for _, ip := range ips {
		out = append(out, unmap(netip.AddrPortFrom(ip, uint16(p))))
	}
	return out, err
}

// resolveAll resolves the addresses concurrently, because an unreachable DNS server costs 5 s per name.
func (r hostResolver) resolveAll(ctx context.Context, hostPorts []string) ([][]netip.AddrPort, []error) {
	found := make([][]netip.AddrPort, len(hostPorts))
	errs := make([]error, len(hostPorts))
	var lookups sync.WaitGroup
	for i, hostPort := range hostPorts {
		lookups.Go(func() { found[i], errs[i] = r.resolve(ctx, hostPort) })
	}
	lookups.Wait()
	return found, errs
}

func unmap(a netip.AddrPort) netip.AddrPort {
	return netip.AddrPortFrom(a.Addr().Unmap(), a.Port())
}

func (systemNetwork) LookupHost(ctx context.Context, host string) ([]netip.Addr, error) {
	return net.DefaultResolver.LookupNetIP(ctx, "ip", host)
}
