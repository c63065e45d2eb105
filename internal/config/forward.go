package config

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/cohortd/cohort/legion/tcpforward"
)

// StandaloneHost is the lord's host on a node that has no cluster address.
const StandaloneHost = "127.0.0.1"

// setForward parses LEGION LISTEN_ADDR PORT.
func (p *legionParser) setForward(e entry) error {
	l, rest, err := p.cutLegion(e.value)
	if err != nil {
		return err
	}

	words := strings.Fields(rest)
	if len(words) != 2 {
		return errors.New("expected LEGION LISTEN_ADDR PORT, such as web 127.0.0.1:8000 8080")
	}

	if err := checkHostPort(words[0], true); err != nil {
		return err
	}
	if _, port := splitListenAddr(words[0]); port == 0 {
		return errors.New("the port of LISTEN_ADDR must be from 1 to 65535")
	}

	port, err := strconv.ParseUint(words[1], 10, 16)
	if err != nil || port == 0 {
		return fmt.Errorf("invalid port %s: expected a number from 1 to 65535", quoteName(words[1]))
	}

	p.config.Forwards = append(p.config.Forwards, tcpforward.Config{
		Legion: l.Name,
		Addr:   words[0],
		Port:   uint16(port),
		Where:  e.position.String(),
	})
	return nil
}

// lordHost returns the host that forwards connect to while this node is lord, as it is configured.
func (c *Config) lordHost() string {
	if c.Cluster.Bind == "" {
		return StandaloneHost
	}
	return hostOf(cmp.Or(c.Cluster.Advertise, c.Cluster.Bind))
}

func hostOf(addr string) string {
	if host, _, err := net.SplitHostPort(addr); err == nil {
		return host
	}
	return addr
}

// nodeAddresses returns the IP addresses that this node may have as a member, and those of the peers that cluster-join
// gives by address. If the node selects its address at startup, every global address of the machine counts.
func (c *Config) nodeAddresses() (own, peers []netip.Addr) {
	parse := func(host string) (netip.Addr, bool) {
		if host == "localhost" {
			host = StandaloneHost
		}
		ip, err := netip.ParseAddr(host)
		return ip.Unmap().WithZone(""), err == nil && !ip.IsUnspecified()
	}

	for _, peer := range c.Cluster.Join {
		if ip, ok := parse(hostOf(peer)); ok {
			peers = append(peers, ip)
		}
	}

	if ip, ok := parse(c.lordHost()); ok {
		return []netip.Addr{ip}, peers
	}

	local, _ := net.InterfaceAddrs() // on error only the peers are known
	for _, a := range local {
		if p, err := netip.ParsePrefix(a.String()); err == nil && p.Addr().IsGlobalUnicast() {
			own = append(own, p.Addr())
		}
	}
	return own, peers
}

// isPublic reports whether a listener on addr accepts connections on a public address, or on every address of the machine.
func isPublic(addr string) bool {
	host := hostOf(addr)
	ip, err := netip.ParseAddr(host)
	if err != nil {
		return host == ""
	}
	return ip.IsUnspecified() || (ip.IsGlobalUnicast() && !ip.IsPrivate())
}

// checkTrustedForwards reports each forward that leads to a listener which trusts the nodes' addresses. Forwarded
// connections come from those addresses, so every client of the forward gets that trust. That is unsafe if the forward is
// public. On a private address, its only client may be a proxy.
func (ld *loader) checkTrustedForwards() {
	c := ld.config
	if len(c.Forwards) == 0 {
		return
	}

	own, peers := c.nodeAddresses()
	nodes := slices.Concat(own, peers)
	proxy := slices.IndexFunc(nodes, func(ip netip.Addr) bool { return c.Router.TrustedProxies.Trusts(ip.String()) })
	for _, f := range c.Forwards {
		leadsTo := func(addr string) bool {
			listener := tcpforward.Config{Addr: addr}
			return listener.Accepts(c.lordHost(), f.Port) ||
				slices.ContainsFunc(own, func(ip netip.Addr) bool { return listener.Accepts(ip.String(), f.Port) })
		}

		report, remedy := ld.notice, "admit only your proxy to "+f.Addr
		if isPublic(f.Addr) {
			report = ld.refuse
			remedy = "let the forward listen on a loopback or private address that only trusted clients reach"
		}
		trusts := func(where, consequence string) {
			at, err := ld.locateError(fmt.Errorf("%s: legion-forward: port %d is the listener at %s, %s %s",
				f.Where, f.Port, where, consequence, remedy), ld.seen["legion-forward"])
			report(at, "%v", err)
		}

		for _, l := range c.Gateway.Listen {
			switch {
			case !leadsTo(l.Addr), l.ToHTTPS:
			case l.Protocol != "":
				trusts(l.Where, "which trusts every peer, so clients of the forward can forge request variables such as REMOTE_ADDR;")
			case l.ProxyProtocol || c.Gateway.ProxyProtocol:
				trusts(l.Where, "which trusts the PROXY protocol header, so clients of the forward can forge their address;")
			case proxy >= 0:
				trusts(l.Where, fmt.Sprintf("and trusted-proxies includes the node address %s, "+
					"so clients of the forward can forge X-Forwarded-For; remove the nodes from trusted-proxies, or", nodes[proxy]))
			}
		}

		for _, m := range c.Memcached {
			if i := slices.IndexFunc(nodes, m.Allows); i >= 0 && leadsTo(m.Addr) {
				trusts(m.Where, fmt.Sprintf("which allows the node address %s, so clients of the forward can read and change the cache;", nodes[i]))
			}
		}
	}
}

// checkForwards rejects each forward that would connect to a forwarding listener while this node is lord.
func (c *Config) checkForwards() error {
	host := c.lordHost()
	var errs []error
	for _, f := range c.Forwards {
		for _, to := range c.Forwards {
			if !to.Accepts(host, f.Port) {
				continue
			}
			what := "itself"
			if to != f {
				what = "the legion-forward at " + to.Where
			}
			errs = append(errs, fmt.Errorf("%s: legion-forward: on the lord, port %d would reach %s instead of a daemon; "+
				"use different ports for the listener and the daemon", f.Where, f.Port, what))
		}
	}
	return errors.Join(errs...)
}

// checkForwardAddresses rejects each forward whose address is taken by the cluster or by another listener. Listeners
// with identical addresses are left to the gateway's validation.
func (c *Config) checkForwardAddresses() error {
	var errs []error
	listeners := c.allListeners().Listen
	for i, f := range c.Forwards {
		if addressesOverlap(f.Addr, c.Cluster.Bind) {
			errs = append(errs, fmt.Errorf("%s: legion-forward: address %s conflicts with cluster = %s; use another port",
				f.Where, f.Addr, c.Cluster.Bind))
		}
		for _, l := range listeners {
			reportedLater := slices.ContainsFunc(c.Forwards[i+1:], func(later tcpforward.Config) bool { return later.Addr == l.Addr })
			if l.Addr != f.Addr && !reportedLater && addressesOverlap(f.Addr, l.Addr) {
				errs = append(errs, fmt.Errorf("%s: legion-forward: address %s conflicts with %s at %s; use another port",
					f.Where, f.Addr, l.Addr, l.Where))
			}
		}
	}
	return errors.Join(errs...)
}

// addressesOverlap reports whether listeners on a and b would accept the same connections.
func addressesOverlap(a, b string) bool {
	return tcpforward.Config{Addr: a}.Accepts(splitListenAddr(b)) || tcpforward.Config{Addr: b}.Accepts(splitListenAddr(a))
}

// splitListenAddr splits HOST:PORT. The port is 0 if addr has another form.
func splitListenAddr(addr string) (host string, port uint16) {
	host, digits, _ := net.SplitHostPort(addr)
	n, err := strconv.ParseUint(digits, 10, 16)
	if err != nil {
		return "", 0
	}
	return host, uint16(n)
}
