package config

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"

	"github.com/cohortd/cohort/internal/tcpforward"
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
	p.config.Forwards = append(p.config.Forwards, tcpforward.Config{Legion: l.Name, Addr: words[0], Port: uint16(port), Where: e.position.String()})
	return nil
}

// checkForwards rejects each forward that would connect to a forwarding listener while this node is lord.
func (c *Config) checkForwards() error {
	host := StandaloneHost
	if c.Cluster.Bind != "" {
		host = cmp.Or(c.Cluster.Advertise, c.Cluster.Bind)
		if h, _, err := net.SplitHostPort(host); err == nil {
			host = h
		}
	}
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
			errs = append(errs, fmt.Errorf("%s: legion-forward: on the lord, port %d would reach %s instead of a daemon; use different ports for the listener and the daemon", f.Where, f.Port, what))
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
			errs = append(errs, fmt.Errorf("%s: legion-forward: address %s conflicts with cluster = %s; use another port", f.Where, f.Addr, c.Cluster.Bind))
		}
		for _, l := range listeners {
			reportedLater := slices.ContainsFunc(c.Forwards[i+1:], func(later tcpforward.Config) bool { return later.Addr == l.Addr })
			if l.Addr != f.Addr && !reportedLater && addressesOverlap(f.Addr, l.Addr) {
				errs = append(errs, fmt.Errorf("%s: legion-forward: address %s conflicts with %s at %s; use another port", f.Where, f.Addr, l.Addr, l.Where))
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
