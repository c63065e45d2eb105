// Package nat64 recognizes IPv4 clients that reach an IPv6 server through a translator (RFC 6052). All of them are in one /64,
// so a count for each IPv6 network would treat them as a single client.
package nat64

import (
	"net/netip"
	"slices"
)

var (
	wellKnownPrefix = netip.MustParsePrefix("64:ff9b::/96")

	// notGlobal has the networks that the methods of netip.Addr do not exclude.
	notGlobal = []netip.Prefix{
		netip.MustParsePrefix("0.0.0.0/8"),
		netip.MustParsePrefix("100.64.0.0/10"),
		netip.MustParsePrefix("240.0.0.0/4"),
	}
)

// Unmap returns the IPv4 address in an address with the well-known prefix, and any other address unchanged. The prefix must
// not hold an address that is not global, so such a client never gets the rights of a loopback or private address.
func Unmap(addr netip.Addr) netip.Addr {
	if !wellKnownPrefix.Contains(addr) {
		return addr
	}

	bytes := addr.As16()
	inner := netip.AddrFrom4([4]byte(bytes[12:]))
	reserved := slices.ContainsFunc(notGlobal, func(network netip.Prefix) bool { return network.Contains(inner) })
	if reserved || inner.IsPrivate() || !inner.IsGlobalUnicast() {
		return addr
	}
	return inner
}
