package config

import (
	"fmt"
	"slices"

	"github.com/cohortd/cohort/daemons/vip"
	"github.com/cohortd/cohort/internal/health"
)

// LegionVIP is a floating IP address that the lord of a legion holds.
type LegionVIP struct {
	Legion  string
	Address vip.Address
	Where   string // file:line of the option
}

// VIPsOf returns the floating IPs of the named legion.
func (c *Config) VIPsOf(legion string) (addrs []vip.Address) {
	for _, v := range c.VIPs {
		if v.Legion == legion {
			addrs = append(addrs, v.Address)
		}
	}
	return addrs
}

// CheckVIPHost returns an error if this process cannot manage the configured floating IPs on this machine. It skips the
// legions in which this node only votes.
func (c *Config) CheckVIPHost() error {
	var addrs []vip.Address
	for _, l := range c.Legions {
		if l.Valor > 0 {
			addrs = append(addrs, c.VIPsOf(l.Name)...)
		}
	}
	return vip.CheckHost(addrs)
}

// LinkChecks returns the implicit legion-check of each interface that has a floating IP. It skips the legions in which this
// node only votes.
func (c *Config) LinkChecks() (checks []health.Check) {
	for _, l := range c.Legions {
		for _, a := range c.VIPsOf(l.Name) {
			check := health.NewLinkCheck(l.Name, a.Interface)
			if l.Valor > 0 && !slices.Contains(checks, check) {
				checks = append(checks, check)
			}
		}
	}
	return checks
}

// setVIP parses NAME ADDRESS/PREFIX INTERFACE.
func (p *legionParser) setVIP(e entry) error {
	l, rest, err := p.cutLegion(e.value)
	if err != nil {
		return err
	}

	a, err := vip.Parse(rest)
	if err != nil {
		return err
	}

	for _, other := range p.config.VIPs {
		if other.Address.Prefix.Addr() == a.Prefix.Addr() {
			return fmt.Errorf("%s is already a floating IP of legion %q at %s", a.Prefix.Addr(), other.Legion, other.Where)
		}
	}
	p.config.VIPs = append(p.config.VIPs, LegionVIP{Legion: l.Name, Address: a, Where: e.position.String()})
	return nil
}
