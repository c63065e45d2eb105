package cluster

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
)

// ambiguousAddressError means that cluster-join does not select one of the machine's addresses.
type ambiguousAddressError struct {
	candidates []netip.Addr
	unresolved bool // a lookup has failed, so a later attempt may succeed
}

func (e *ambiguousAddressError) Error() string {
	if e.unresolved { // JoinFailures has the errors of the lookups
		return fmt.Sprintf("waiting for cluster-join to resolve, to choose among this machine's addresses (%s); "+
			"start the other nodes, check the names and DNS, or add cluster-advertise = IP:PORT", joinWithCommas(e.candidates))
	}
	return fmt.Sprintf("this machine has several addresses: %s; "+
		"add cluster-advertise = IP:PORT to choose the one that peers use", joinWithCommas(e.candidates))
}

// fallbackAddress returns the address with which a node starts after Config.advertise has failed with err: the last one
// that peers reached, or a guess if DNS may still decide. The node must not exit then, because an orchestrator may
// publish a name only while its node is running.
func (c *Cluster) fallbackAddress(err error) (netip.AddrPort, error) {
	var ambiguous *ambiguousAddressError
	if !errors.As(err, &ambiguous) {
		return netip.AddrPort{}, err
	}

	if last := c.book.lastReached(); slices.Contains(ambiguous.candidates, last) {
		c.log.Info("cluster-join does not select an address; advertising the last one", "addr", last)
		return netip.AddrPortFrom(last, c.bound.Port()), nil
	}
	if !ambiguous.unresolved {
		return netip.AddrPort{}, err
	}

	guess := netip.AddrPortFrom(ambiguous.candidates[0], c.bound.Port())
	c.log.Warn("address guessed until cluster-join resolves", "addr", guess, "candidates", joinWithCommas(ambiguous.candidates))
	c.setAddressWait(ambiguous.Error())
	return guess, nil
}

// resolveGuess confirms or replaces a guessed address once cluster-join selects one. Traffic from peers does not confirm a
// guess, because the address may be on a network that only some of them share. It fails as startup does if all names
// resolve and select no address.
func (c *Cluster) resolveGuess(ctx context.Context) error {
	lookupCtx, cancel := context.WithTimeout(ctx, lookupGrace) // a later check uses a slower answer
	defer cancel()
	ip, err := c.cfg.detectOwnIP(lookupCtx, c.dialer.net, c.lookupLatest)
	if ctx.Err() != nil {
		return nil
	}

	var ambiguous *ambiguousAddressError
	if errors.As(err, &ambiguous) && !ambiguous.unresolved {
		return fmt.Errorf("cluster = %s: %w", c.cfg.Bind, err)
	}
	if err != nil {
		c.setAddressWait(err.Error())
		return nil
	}

	guess := c.advertised().Addr()
	c.log.Info("chose the advertised address", "addr", ip, "guess", guess)
	if ip != guess {
		if err := c.changeAddress(ip); err != nil {
			return err
		}
	}
	c.setAddressWait("")
	return nil
}

// AddressWait explains to the operator why the advertised address is only a guess. It returns "" if it is not.
func (c *Cluster) AddressWait() string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.addressWait
}

// ResumeAddressWait restores the result of AddressWait after an in-place upgrade. It must be called before Run.
func (c *Cluster) ResumeAddressWait(reason string) { c.setAddressWait(reason) }

func (c *Cluster) setAddressWait(reason string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.addressWait = reason
}
