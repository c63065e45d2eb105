package vip

import (
	"encoding/binary"
	"net"
	"net/netip"
	"os"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// announce updates the neighbor caches on the link with a gratuitous ARP request or an unsolicited neighbor
// advertisement. It does nothing on an interface without an Ethernet address, such as a tunnel.
func (linuxKernel) announce(a Address) error {
	link, err := netlink.LinkByName(a.Interface)
	if err != nil {
		return err
	}

	mac := link.Attrs().HardwareAddr
	if len(mac) != 6 {
		return nil
	}

	if link.Attrs().RawFlags&unix.IFF_RUNNING == 0 { // without a carrier, the kernel drops the packet and may report success
		return unix.ENETDOWN
	}

	to := &unix.SockaddrLinklayer{Ifindex: link.Attrs().Index, Halen: 6}
	var packet []byte
	if ip := a.Prefix.Addr(); ip.Is4() {
		packet = gratuitousARP(ip, mac)
		to.Protocol = networkOrder(unix.ETH_P_ARP)
		to.Addr = [8]byte{0xff, 0xff, 0xff, 0xff, 0xff, 0xff}
	} else {
		packet = neighborAdvertisement(ip, mac)
		to.Protocol, to.Addr = networkOrder(unix.ETH_P_IPV6), [8]byte{0x33, 0x33, 0, 0, 0, 1} // all nodes
	}

	fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		return os.NewSyscallError("open packet socket", err)
	}
	defer unix.Close(fd)
	return os.NewSyscallError("sendto", unix.Sendto(fd, packet, 0, to))
}

func networkOrder(v uint16) uint16 {
	return binary.NativeEndian.Uint16(binary.BigEndian.AppendUint16(nil, v))
}

// gratuitousARP returns an ARP announcement (RFC 5227, section 2.3).
func gratuitousARP(ip netip.Addr, mac net.HardwareAddr) []byte {
	header := []byte{0, 1, 8, 0, 6, 4, 0, 1} // Ethernet, IPv4, their address lengths, request
	return slices.Concat(header, mac, ip.AsSlice(), make([]byte, 6), ip.AsSlice())
}

// neighborAdvertisement returns an IPv6 packet with an unsolicited neighbor advertisement (RFC 4861, section 7.2.6).
func neighborAdvertisement(ip netip.Addr, mac net.HardwareAddr) []byte {
	const (
		messageType       = 136
		overrideFlag      = 0x20
		targetLinkAddress = 2
		hopLimit          = 255
	)
	message := slices.Concat([]byte{messageType, 0, 0, 0, overrideFlag, 0, 0, 0}, ip.AsSlice(), []byte{targetLinkAddress, 1}, mac)
	endpoints := slices.Concat(ip.AsSlice(), netip.IPv6LinkLocalAllNodes().AsSlice())

	sum := uint32(len(message)) + unix.IPPROTO_ICMPV6 // with the endpoints, these form the pseudo-header
	for word := range slices.Chunk(slices.Concat(endpoints, message), 2) {
		sum += uint32(binary.BigEndian.Uint16(word))
	}
	sum = sum>>16 + sum&0xffff
	binary.BigEndian.PutUint16(message[2:], ^uint16(sum>>16+sum))

	return slices.Concat([]byte{6 << 4, 0, 0, 0, 0, byte(len(message)), unix.IPPROTO_ICMPV6, hopLimit}, endpoints, message)
}
