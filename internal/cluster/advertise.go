package cluster

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"
)

// advertise decides the one address that others reach this node at. bound is what the port was really bound to; ask resolves names.
func (c Config) advertise(ctx context.Context, bound netip.AddrPort, here Network, ask lookup) (self netip.AddrPort, err error) {
	how := "cluster = " + c.Bind
	switch {
	case c.Advertise != "":
		how = "cluster-advertise = " + c.Advertise
		addrs, err := ask.resolve(ctx, c.Advertise)
		if err != nil {
			return self, fmt.Errorf("%s: %w", how, err)
		}
		if self, err = oneAddress(how, addrs); err != nil {
			return self, err
		}
	case bound.Addr().IsUnspecified():
		ip, err := c.guess(ctx, here, ask)
		if err != nil {
			return self, fmt.Errorf("%s: %w", how, err)
		}
		self = netip.AddrPortFrom(ip, bound.Port())
	default:
		self = bound
	}
	if self.Addr().IsLoopback() {
		own, _ := here.Addresses()
		for _, other := range c.others(ctx, ask) {
			if !other.IsLoopback() && !slices.Contains(own, other) {
				return self, fmt.Errorf("%s: others, such as %v, cannot reach this node at %v. Write its IP address: in /etc/hosts the name may mean the machine itself", how, other, self.Addr())
			}
		}
	}
	return self, nil
}

// others are the addresses of cluster-join, as far as they can be looked up.
func (c Config) others(ctx context.Context, ask lookup) (all []netip.Addr) {
	for _, name := range c.Join {
		found, _ := ask.resolve(ctx, name)
		for _, a := range found {
			all = append(all, a.Addr())
		}
	}
	return all
}

// moved is an error when this machine has another address than the one that the others know it by: all that they answer is lost. A
// start finds the new one. Without any address, or when it hears nobody and has only what it had beside that one, such as a bridge of
// containers, it is unplugged. What the ini says is not judged: it may be that of a router.
func (c *Cluster) moved() error {
	if c.cfg.Advertise != "" || !c.bound.Addr().IsUnspecified() {
		return nil
	}
	own, err := c.dialler.net.Addresses()
	if slices.Contains(own, c.self.Addr()) {
		c.beside, c.gone = own, time.Time{}
		return nil
	}
	ctx, cancel := context.WithTimeout(c.life, joinEvery)
	defer cancel()
	now, errGuess := c.cfg.guess(ctx, c.dialler.net, c.ask)
	if err != nil || errGuess != nil || slices.Contains(c.beside, now) && c.aloneNow() || now.Is4() != c.self.Addr().Is4() {
		c.gone = time.Time{}
		return nil
	}
	if c.gone.IsZero() {
		c.gone = time.Now()
	}
	if time.Since(c.gone) < joinEvery { // it may be on its way back
		return nil
	}
	return fmt.Errorf("cluster: this machine had the address %v, by which the others know it, and now has %v: start the node again", c.self.Addr(), now)
}

// oneAddress takes the only IPv4 address a name has, or the only IPv6 address if it has none: that is what
// names with both usually mean.
func oneAddress(what string, addrs []netip.AddrPort) (netip.AddrPort, error) {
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
			return netip.AddrPort{}, fmt.Errorf("%s: it means %s; say which of them others reach this node at", what, commas(found))
		}
	}
	return netip.AddrPort{}, fmt.Errorf("%s: it has no address", what)
}

// guess picks this machine's address when the port is open on all of them: the only one, or that from which it reaches the others. It
// may have got more, for containers, a VPN, or as lord.
func (c Config) guess(ctx context.Context, here Network, ask lookup) (netip.Addr, error) {
	own, err := here.Addresses()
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
	if len(four) == 0 {
		four = six
	}
	switch len(four) {
	case 1:
		return four[0], nil
	case 0:
		return netip.Addr{}, errors.New("this machine has no address that others could reach; add cluster-advertise = IP:PORT")
	}
	var used []netip.Addr
	for _, other := range c.others(ctx, ask) {
		if from, err := here.Toward(other); err == nil && slices.Contains(four, from) && !slices.Contains(used, from) {
			used = append(used, from)
		}
	}
	if len(used) == 1 {
		return used[0], nil
	}
	return netip.Addr{}, fmt.Errorf("this machine has the addresses %s; add cluster-advertise = IP:PORT to say which of them the others reach", commas(four))
}

func commas[T fmt.Stringer](all []T) string {
	words := make([]string, len(all))
	for i, a := range all {
		words[i] = a.String()
	}
	return strings.Join(words, ", ")
}
