package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
)

// advertise returns the address at which other nodes reach this one. bound is the address that the port is actually
// bound to.
func (c Config) advertise(ctx context.Context, bound netip.AddrPort, network Network, resolver hostResolver) (self netip.AddrPort, err error) {
	how := "cluster = " + c.Bind
	switch {
	case c.Advertise != "":
		how = "cluster-advertise = " + c.Advertise
		addrs, err := resolver.resolve(ctx, c.Advertise)
		if err != nil && len(addrs) == 0 {
			return self, fmt.Errorf("%s: %w", how, err)
		}
		if self, err = singleAddress(how, addrs); err != nil {
			return self, err
		}
	case bound.Addr().IsUnspecified():
		ip, err := c.detectOwnIP(ctx, network, resolver)
		if err != nil {
			return self, fmt.Errorf("%s: %w", how, err)
		}
		self = netip.AddrPortFrom(ip, bound.Port())
	default:
		self = bound
	}

	if self.Addr().IsLoopback() {
		own, _ := network.Addresses()
		peers, _ := c.joinIPs(ctx, resolver) // the join rounds report failed lookups
		for _, other := range peers {
			if !other.IsLoopback() && !slices.Contains(own, other) {
				return self, fmt.Errorf("%s: peers, such as %v, cannot reach this node at %v; use its IP address, "+
					"because /etc/hosts may map the name to loopback", how, other, self.Addr())
			}
		}
	}
	return self, nil
}

// joinIPs returns the known IP addresses of the cluster-join entries, and the error of the first lookup that failed.
func (c Config) joinIPs(ctx context.Context, resolver hostResolver) (all []netip.Addr, err error) {
	found, errs := resolver.resolveAll(ctx, c.Join)
	for _, a := range slices.Concat(found...) {
		all = append(all, a.Addr())
	}
	return all, cmp.Or(errs...)
}

// singleAddress returns the only IPv4 address in addrs, or the only IPv6 address if there is no IPv4 address. A
// dual-stack name usually means its IPv4 address.
func singleAddress(what string, addrs []netip.AddrPort) (netip.AddrPort, error) {
	for _, want := range []func(netip.Addr) bool{netip.Addr.Is4, netip.Addr.Is6} {
		var found []netip.AddrPort
		for _, a := range addrs {
			if want(a.Addr()) && !a.Addr().IsUnspecified() {
				found = append(found, a)
			}
		}

		switch len(found) {
		case 0:
		case 1:
			return found[0], nil
		default:
			return netip.AddrPort{}, fmt.Errorf("%s: resolves to several addresses: %s; specify which one to advertise",
				what, joinWithCommas(found))
		}
	}
	return netip.AddrPort{}, fmt.Errorf("%s: resolves to no usable address", what)
}

// detectOwnIP chooses the address to advertise when the port is bound to all interfaces: the machine's only address, its
// address in cluster-join, or the source address of the route to its peers. A machine may have extra addresses for
// containers, a VPN, or its role as lord. IPv4 is preferred, unless the peers have only IPv6 addresses.
func (c Config) detectOwnIP(ctx context.Context, network Network, resolver hostResolver) (netip.Addr, error) {
	own, err := network.Addresses()
	if err != nil {
		return netip.Addr{}, err
	}

	var four, six []netip.Addr
	for _, ip := range own {
		switch ip = ip.Unmap(); {
		case ip.IsLoopback() || ip.IsUnspecified() || ip.IsMulticast() || ip.IsLinkLocalUnicast():
		case ip.Is4():
			four = append(four, ip)
		default:
			six = append(six, ip)
		}
	}

	var peers []netip.Addr
	var lookupErr error
	if len(four)+len(six) > 1 { // otherwise startup need not wait for DNS
		peers, lookupErr = c.joinIPs(ctx, resolver)
		peers = slices.DeleteFunc(peers, netip.Addr.IsLoopback)
	}

	listed := slices.DeleteFunc(slices.Concat(four, six), func(ip netip.Addr) bool { return !slices.Contains(peers, ip) })
	if len(listed) == 1 {
		return listed[0], nil
	}

	candidates := four
	if len(four) == 0 || (len(six) > 0 && len(peers) > 0 && !slices.ContainsFunc(peers, netip.Addr.Is4)) {
		candidates = six
	}

	switch len(candidates) {
	case 1:
		return candidates[0], nil
	case 0:
		return netip.Addr{}, errors.New("this machine has no address that peers can reach; add cluster-advertise = IP:PORT")
	}

	var used []netip.Addr
	for _, other := range peers {
		if slices.Contains(listed, other) { // a container's own name resolves to an address in each of its networks
			continue
		}
		if from, err := network.SourceAddr(other); err == nil && slices.Contains(candidates, from) && !slices.Contains(used, from) {
			used = append(used, from)
		}
	}

	if len(used) == 1 {
		return used[0], nil
	}
	return netip.Addr{}, &ambiguousAddressError{candidates: candidates, unresolved: lookupErr != nil}
}

func joinWithCommas[T fmt.Stringer](all []T) string {
	words := make([]string, len(all))
	for i, a := range all {
		words[i] = a.String()
	}
	return strings.Join(words, ", ")
}
