package config

import (
	"cmp"
	"errors"
	"fmt"
	"net"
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
