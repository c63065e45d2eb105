package vip

import (
	"errors"
	"fmt"
	"net"
	"strings"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// kernel is the part of the operating system that a Keeper uses. Lifetimes are in seconds. add, refresh and subnet return
// ENODEV if the interface is missing.
type kernel interface {
	add(a Address, lifetime int) error // returns EEXIST, and changes nothing, if the address is present
	refresh(a Address, lifetime int) error
	announce(a Address) error // returns ENETDOWN if the interface is down or has no carrier
	remove(addrs []Address) error
	promoteSecondaries(name string) error      // sets promote_secondaries on the named interface
	subnet(a Address) ([]subnetAddress, error) // lists the addresses of the interface in the IPv4 subnet of a
}

// linuxKernel implements kernel with netlink and packet sockets.
type linuxKernel struct{}

func (linuxKernel) add(a Address, lifetime int) error { return set(netlink.AddrAdd, a, lifetime) }

func (linuxKernel) refresh(a Address, lifetime int) error {
	return set(netlink.AddrReplace, a, lifetime)
}

func (linuxKernel) remove(addrs []Address) error { return Remove(addrs) }

func set(request func(netlink.Link, *netlink.Addr) error, a Address, lifetime int) error {
	index, err := interfaceIndex(a.Interface)
	if err != nil {
		return err
	}

	ip := a.Prefix.Addr()
	addr := &netlink.Addr{
		IPNet:     &net.IPNet{IP: ip.AsSlice(), Mask: net.CIDRMask(a.Prefix.Bits(), ip.BitLen())},
		LinkIndex: index, ValidLft: lifetime, PreferedLft: lifetime,
	}

	if ip.Is6() {
		// Without NOPREFIXROUTE, the kernel would apply the lifetime to the machine's own route for the prefix.
		addr.Flags = unix.IFA_F_NODAD | unix.IFA_F_NOPREFIXROUTE
		addr.PreferedLft = 0 // outgoing connections must not choose an address that can move
	}
	return request(nil, addr)
}

// interfaceIndex looks up an interface with an ioctl. Unlike a netlink query, that does not wait for the kernel's
// routing lock, so it does not lengthen the time between computing a lifetime and setting it.
func interfaceIndex(name string) (int, error) {
	reply, err := queryInterface(name, unix.SIOCGIFINDEX)
	if err != nil {
		return 0, err
	}
	return int(reply.Uint32()), nil
}

// CheckLink returns an error if the named interface is missing, is down or has no carrier.
func CheckLink(name string) error {
	switch reply, err := queryInterface(name, unix.SIOCGIFFLAGS); {
	case err != nil:
		return err
	case reply.Uint16()&unix.IFF_UP == 0:
		return fmt.Errorf("interface %s is down", name)
	case reply.Uint16()&unix.IFF_RUNNING == 0:
		return fmt.Errorf("interface %s has no carrier", name)
	}
	return nil
}

func queryInterface(name string, ioctl uint) (*unix.Ifreq, error) {
	request, err := unix.NewIfreq(name)
	if err != nil {
		return nil, fmt.Errorf("look up interface %s: %w", name, err)
	}

	fd, err := unix.Socket(unix.AF_UNIX, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err == nil {
		defer unix.Close(fd)
		err = unix.IoctlIfreq(fd, ioctl, request)
	}
	if err != nil {
		return nil, fmt.Errorf("look up interface %s: %w", name, err)
	}
	return request, nil
}

// Remove removes the addresses that a Keeper has set. If it returns nil, none of them is left; an address that was
// already absent is not an error. It searches all interfaces, because an interface may have been renamed.
func Remove(addrs []Address) error {
	if len(addrs) == 0 {
		return nil
	}

	present, err := listAddresses()
	if err != nil {
		return fmt.Errorf("remove floating IPs: %w", err)
	}

	var errs []error
	for _, p := range present {
		for _, a := range addrs {
			if !p.IP.Equal(a.Prefix.Addr().AsSlice()) || p.Flags&unix.IFA_F_PERMANENT != 0 {
				continue
			}
			err := netlink.AddrDel(nil, &netlink.Addr{IPNet: p.IPNet, LinkIndex: p.LinkIndex})
			if err != nil && !errors.Is(err, unix.EADDRNOTAVAIL) && !errors.Is(err, unix.ENODEV) {
				errs = append(errs, fmt.Errorf("remove floating IP %s: %w", a, err))
			}
		}
	}
	return errors.Join(errs...)
}

// listAddresses returns the addresses of all interfaces. It tries again if a concurrent change interrupts the listing.
func listAddresses() ([]netlink.Addr, error) {
	for attempt := 1; ; attempt++ {
		all, err := netlink.AddrList(nil, netlink.FAMILY_ALL)
		if !errors.Is(err, netlink.ErrDumpInterrupted) || attempt == 10 {
			return all, err
		}
	}
}

// CheckHost returns an error if this process cannot manage the addresses: a capability or an interface is missing, or
// the interface already has the address permanently.
func CheckHost(addrs []Address) error {
	if len(addrs) == 0 {
		return nil
	}

	var sets [2]unix.CapUserData
	if err := unix.Capget(&unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}, &sets[0]); err != nil {
		return fmt.Errorf("legion-vip: read capabilities: %w", err)
	}

	if err := checkCapabilities(sets[0].Effective); err != nil {
		return err
	}

	present, err := listAddresses()
	if err != nil {
		return fmt.Errorf("legion-vip: list addresses: %w", err)
	}

	for _, a := range addrs {
		index, err := interfaceIndex(a.Interface)
		if err != nil {
			return fmt.Errorf("legion-vip %s: %w", a, err)
		}
		for _, p := range present {
			if p.LinkIndex == index && p.IP.Equal(a.Prefix.Addr().AsSlice()) && p.Flags&unix.IFA_F_PERMANENT != 0 {
				return fmt.Errorf("legion-vip %s: the interface already has this address permanently; "+
					"remove it from the machine's network configuration", a)
			}
		}
	}
	return nil
}

// checkCapabilities returns an error that names the required capabilities that the effective set lacks.
func checkCapabilities(effective uint32) error {
	var missing []string
	if effective&(1<<unix.CAP_NET_ADMIN) == 0 {
		missing = append(missing, "CAP_NET_ADMIN")
	}

	if effective&(1<<unix.CAP_NET_RAW) == 0 {
		missing = append(missing, "CAP_NET_RAW")
	}
	if len(missing) == 0 {
		return nil
	}

	return fmt.Errorf("legion-vip: the node lacks %s; run it as root without the uid option, "+
		"or use systemd's AmbientCapabilities or docker's --cap-add",
		strings.Join(missing, " and "))
}
