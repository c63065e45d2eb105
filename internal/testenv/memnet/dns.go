package memnet

import (
	"context"
	"net"
	"net/netip"
)

// SetDNS makes lookup answer the DNS queries of all hosts. If it is nil, which is the default, every query fails.
func (n *Net) SetDNS(lookup func(ctx context.Context, name string) ([]netip.Addr, error)) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.dns = lookup
}

// LookupHost resolves a name with the function given to [Net.SetDNS].
func (h *Host) LookupHost(ctx context.Context, name string) ([]netip.Addr, error) {
	h.net.mu.Lock()
	lookup := h.net.dns
	h.net.mu.Unlock()
	if lookup == nil {
		return nil, &net.DNSError{Name: name, Err: "connection refused"}
	}
	return lookup(ctx, name)
}

// HangingDNS is a DNS server that never responds, for [Net.SetDNS].
func HangingDNS(ctx context.Context, name string) ([]netip.Addr, error) {
	<-ctx.Done()
	return nil, &net.DNSError{Name: name, Err: "i/o timeout", IsTimeout: true}
}
