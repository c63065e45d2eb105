package proxy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

const (
	lookupInterval    = 5 * time.Second
	minDemandInterval = time.Second      // between the lookups of one name that requests cause
	lookupTimeout     = 15 * time.Second // lets the resolver try a second name server

	// lookupWait is how long after the start of a lookup a request still waits for it. A name server that is down must not
	// delay every request to http-fallback.
	lookupWait = 500 * time.Millisecond
)

// hostName holds the current addresses of an upstream that is configured by name. It is safe for concurrent use.
type hostName struct {
	addr, host, port string

	mu         sync.Mutex
	current    []endpoint // replaced, never changed
	err        error      // of the latest lookup
	lookedUp   bool       // a lookup has ended
	next       *lookup    // the lookup that is requested or running, or nil
	demandedAt time.Time  // when a request last caused a lookup
}

// hostAddress is one address of a hostName.
type hostAddress struct {
	primary    string   // IP:PORT
	fallbacks  []string // the addresses of the other family
	label      string
	poolPrefix string // unique, because an address that returns may belong to another server
	removed    atomic.Bool
}

// lookup is one query for a hostName, whose mutex guards it.
type lookup struct {
	requested time.Time
	demanded  bool   // a request has caused or restarted it
	restart   func() // abandons the query for a new one; nil until the lookup runs
	done      chan struct{}
}

var errNotLookedUp = errors.New("the lookup of the host name has not ended")

// endpoints returns the current addresses. The caller must not change the slice.
func (n *hostName) endpoints() []endpoint {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.current
}

// failure returns the reason why the name has no address.
func (n *hostName) failure() error {
	n.mu.Lock()
	defer n.mu.Unlock()
	return cmp.Or(n.err, errNotLookedUp)
}

// request makes a lookup pending, unless one is. The caller must hold n.mu.
func (n *hostName) request() {
	if n.next == nil {
		n.next = &lookup{requested: time.Now(), done: make(chan struct{})}
	}
}

// begin reports whether the caller must run a lookup, and then call finish. If due is false, it must only if one is requested.
// The query must be repeated if first is canceled before ctx.
func (n *hostName) begin(ctx context.Context, due bool) (first context.Context, ok bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if due {
		n.request()
	}
	if n.next == nil || n.next.restart != nil {
		return nil, false
	}

	first, n.next.restart = context.WithTimeout(ctx, lookupTimeout)
	return first, true
}

// demand requests a lookup, unless a request has done so recently. It restarts an overdue periodic lookup, whose query may
// have been lost. The caller must hold n.mu.
func (n *hostName) demand() {
	l := n.next
	overdue := l != nil && l.restart != nil && !l.demanded && time.Since(l.requested) >= lookupWait
	if time.Since(n.demandedAt) < minDemandInterval || (l != nil && !overdue) {
		return
	}

	if overdue {
		l.restart()
		l.requested = time.Now()
	}
	n.request()
	n.next.demanded = true
	n.demandedAt = time.Now()
}

// finish ends the running lookup. It reports whether the addresses have changed, or lookups have begun or ceased to fail.
func (n *hostName) finish(current []endpoint, err error) (changed bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, e := range n.current {
		if !slices.Contains(current, e) {
			e.ip.removed.Store(true)
		}
	}

	changed = !slices.Equal(n.current, current) || (n.err == nil) != (err == nil)
	n.current = current
	n.err = err
	n.lookedUp = true

	n.next.restart() // releases the context
	close(n.next.done)
	n.next = nil
	return changed
}

// expand returns the hostName of a registered upstream, or nil if it is dialed as it is written. A reload keeps the addresses.
func (p *Proxy) expand(addr string) *hostName {
	host, port, ok := splitHostName(addr)
	if !ok {
		return nil
	}

	name := &p.staged[addr].name
	name.CompareAndSwap(nil, &hostName{addr: addr, host: host, port: port})
	return name.Load()
}

// ResolveNames keeps the addresses of the host names in all groups current, until ctx is done. Requests to those upstreams
// fail unless it runs.
func (p *Proxy) ResolveNames(ctx context.Context, log *slog.Logger) {
	var wg sync.WaitGroup
	defer wg.Wait()
	ticker := time.NewTicker(lookupInterval)
	defer ticker.Stop()

	for {
		due := true
		select {
		case <-ticker.C:
		case <-p.namesPublished:
		case <-p.lookupDemanded:
			due = false
		case <-ctx.Done():
			return
		}

		for _, u := range p.counters() {
			name := u.name.Load()
			if name == nil {
				continue
			}
			if first, ok := name.begin(ctx, due); ok {
				wg.Go(func() { p.resolve(ctx, first, name, log) })
			}
		}
	}
}

// signal sends to a channel of capacity 1, unless a signal is pending.
func signal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// demandLookup has a name looked up because none of its addresses accepts a connection, and waits briefly for the result.
func (p *Proxy) demandLookup(ctx context.Context, n *hostName) {
	n.mu.Lock()
	n.demand()
	if n.next == nil {
		n.mu.Unlock()
		return
	}

	pending := *n.next
	wait := lookupWait
	if !n.lookedUp {
		wait = p.connectTimeout
	}
	n.mu.Unlock()

	signal(p.lookupDemanded)
	select {
	case <-pending.done:
	case <-time.After(time.Until(pending.requested.Add(wait))):
	case <-ctx.Done():
	}
}

// resolve runs the lookup that n.begin has granted. A temporary failure keeps the addresses. "No such host" drops them,
// because Docker gives them to other containers.
func (p *Proxy) resolve(ctx, first context.Context, n *hostName, log *slog.Logger) {
	ips, err := p.lookupHost(first, n.host)
	if err != nil && errors.Is(first.Err(), context.Canceled) {
		second, cancel := context.WithTimeout(ctx, lookupTimeout)
		defer cancel()
		ips, err = p.lookupHost(second, n.host)
	}

	current := n.endpoints()
	hasIPv4 := len(current) > 0 && !strings.HasPrefix(current[0].ip.primary, "[")
	if len(ips) > 0 && !hasIPv4 {
		err = nil // a partial answer loses nothing
	}
	if !isTemporary(err) {
		current = p.endpointsOf(n, ips)
	}
	if err == nil && len(current) == 0 {
		err = fmt.Errorf("all addresses of %s are listeners of this node", n.host)
	}

	changed := n.finish(current, err)
	if !changed || ctx.Err() != nil {
		return
	}

	var addresses []string
	for _, e := range current {
		addresses = append(addresses, e.ip.primary)
	}
	if err != nil {
		log.Warn("cannot resolve upstream", "upstream", n.addr, "kept_addresses", addresses, "err", err)
		return
	}
	log.Info("upstream resolved", "upstream", n.addr, "addresses", addresses)
}

// endpointsOf returns the endpoints of n for the result of a lookup. Those that have not changed keep their connections.
func (p *Proxy) endpointsOf(n *hostName, ips []netip.Addr) (all []endpoint) {
	var primaries, others []string
	for _, ip := range slices.Compact(slices.SortedFunc(slices.Values(ips), netip.Addr.Compare)) {
		switch address := net.JoinHostPort(ip.Unmap().String(), n.port); {
		case p.isSelf(address):
		case isIPv4(ip):
			primaries = append(primaries, address)
		default:
			others = append(others, address)
		}
	}
	if len(primaries) == 0 {
		primaries = others
		others = nil
	}

	previous := n.endpoints()
	for i, primary := range primaries {
		// Each starts with another fallback, so that servers that listen only on IPv6 are balanced too.
		first := i % max(len(others), 1)
		fallbacks := slices.Concat(others[first:], others[:first])

		same := func(e endpoint) bool { return e.ip.primary == primary && slices.Equal(e.ip.fallbacks, fallbacks) }
		if known := slices.IndexFunc(previous, same); known >= 0 {
			all = append(all, previous[known])
			continue
		}

		all = append(all, endpoint{addr: n.addr, name: n, ip: &hostAddress{
			primary:    primary,
			fallbacks:  fallbacks,
			label:      fmt.Sprintf("%s (%s)", n.addr, primary),
			poolPrefix: fmt.Sprintf("address%d.", p.addressSerial.Add(1)),
		}})
	}
	return all
}

func isIPv4(ip netip.Addr) bool { return ip.Unmap().Is4() }

// isTemporary reports whether err is a failed lookup that says nothing about the addresses of the name.
func isTemporary(err error) bool {
	dns, ok := errors.AsType[*net.DNSError](err)
	return err != nil && (!ok || !dns.IsNotFound)
}

// lookupHost asks the system's resolver. That ignores a failed query if another one, for IPv6 or another search domain, gets
// an answer. A result without an IPv4 address is therefore confirmed with strict errors. If that fails, it is returned
// with the error.
func lookupHost(ctx context.Context, host string) ([]netip.Addr, error) {
	ips, err := net.DefaultResolver.LookupNetIP(ctx, "ip", host)
	if isTemporary(err) || slices.ContainsFunc(ips, isIPv4) {
		return ips, err
	}

	strict := net.Resolver{StrictErrors: true, Dial: net.DefaultResolver.Dial}
	confirmed, err := strict.LookupNetIP(ctx, "ip", host)
	if isTemporary(err) {
		return ips, err
	}
	return confirmed, err
}
