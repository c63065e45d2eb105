package subscription

import (
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"
	"sync"
	"time"
)

// Pool is the set of subscribed servers, by host name. It is safe for concurrent use; set its exported fields before
// the first call.
type Pool struct {
	Keys         *Keys         // public keys for verification; nil accepts unsigned packets
	Expiry       time.Duration // time after its last announcement at which a server is dropped
	MaxClockSkew time.Duration // max difference between a signed timestamp and the local clock

	// IsDown reports whether the server at an address has recently failed. If it is nil, none has.
	IsDown func(address string) bool

	mu         sync.Mutex
	hosts      map[string][]*poolEntry // keyed by Server.Host
	count      int
	swept      time.Time           // last time that expired servers of all hosts were removed
	tombstones map[serverKey]int64 // last timestamp of each removed server, kept while its packets could be replayed
}

// serverKey identifies a subscription by host name and server address.
type serverKey struct{ host, address string }

type poolEntry struct {
	Server
	seen   time.Time
	time   int64 // timestamp of the last packet
	credit int
}

// maxServers limits the memory that unauthenticated senders can make the pool use.
const maxServers = 10000

// Apply adds, refreshes or removes the server that a packet names, and reports whether the set of servers changed. If
// Keys is set, it rejects packets that are unsigned, too old or replayed.
func (p *Pool) Apply(packet Packet, now time.Time) (changed bool, err error) {
	if p.Keys != nil {
		if err := p.Keys.verify(packet); err != nil {
			return false, fmt.Errorf("verify signature: %w", err)
		}
		if off := now.Sub(time.Unix(packet.Time, 0)).Abs(); off > p.MaxClockSkew {
			return false, fmt.Errorf("timestamp is %s off the local clock: the packet is old, or a clock is wrong", off.Truncate(time.Second))
		}
	}

	p.mu.Lock()
	defer p.mu.Unlock()
	if p.count >= maxServers && now.Sub(p.swept) >= time.Second { // rate limited: a sweep is slow, and an attacker can send many packets
		p.sweep(now)
	}

	p.expire(packet.Host, now)
	all := p.hosts[packet.Host]
	at := serverKey{packet.Host, packet.Address}
	i := slices.IndexFunc(all, func(entry *poolEntry) bool { return entry.Address == packet.Address })
	switch {
	case i < 0 && p.Keys != nil && packet.Time <= p.tombstones[at]:
		return false, errReplayed
	case i < 0 && packet.Unsubscribe:
		return false, nil
	case i < 0 && p.count >= maxServers:
		return false, errors.New("too many subscribed servers")
	case i < 0:
		delete(p.tombstones, at)
		p.add(&poolEntry{Server: packet.Server, seen: now, time: packet.Time})
		return true, nil
	case p.Keys != nil && packet.Time <= all[i].time:
		return false, errReplayed
	case packet.Unsubscribe:
		p.addTombstone(at, all[i].time, now) // not the timestamp of this packet: a restarted server may subscribe again in the same second
		p.set(packet.Host, slices.Delete(slices.Clone(all), i, i+1))
		return true, nil
	}

	entry := all[i]
	entry.Server = packet.Server
	entry.seen = now
	entry.time = packet.Time
	return false, nil
}

// errReplayed is returned for a signed packet that is not newer than the last one from its server.
var errReplayed = errors.New("replayed packet: its timestamp is not newer than the last one")

// addTombstone remembers the last timestamp of a removed server, so that a replayed packet cannot add it again.
// Tombstones expire when such packets become too old to be accepted.
func (p *Pool) addTombstone(at serverKey, last int64, now time.Time) {
	if p.Keys == nil {
		return
	}
	if p.tombstones == nil {
		p.tombstones = map[serverKey]int64{}
	}
	p.tombstones[at] = last
	maps.DeleteFunc(p.tombstones, func(_ serverKey, last int64) bool { return now.Sub(time.Unix(last, 0)) > p.MaxClockSkew })
}

func (p *Pool) add(entry *poolEntry) {
	p.set(entry.Host, append(slices.Clone(p.hosts[entry.Host]), entry))
}

func (p *Pool) set(host string, all []*poolEntry) {
	if p.hosts == nil {
		p.hosts = map[string][]*poolEntry{}
	}
	p.count += len(all) - len(p.hosts[host])
	p.hosts[host] = all
	if len(all) == 0 {
		delete(p.hosts, host)
	}
}

// expire removes the servers of a host that have not announced themselves in time.
func (p *Pool) expire(host string, now time.Time) {
	expired := func(entry *poolEntry) bool { return now.Sub(entry.seen) > p.Expiry }
	all := p.hosts[host]
	if !slices.ContainsFunc(all, expired) {
		return
	}
	for _, entry := range all {
		if expired(entry) {
			p.addTombstone(serverKey{host, entry.Address}, entry.time, now)
		}
	}
	p.set(host, slices.DeleteFunc(slices.Clone(all), expired))
}

// sweep removes the expired servers of all hosts.
func (p *Pool) sweep(now time.Time) {
	p.swept = now
	for host := range p.hosts {
		p.expire(host, now)
	}
}

// Lookup returns the servers for the value of a Host header, trying it first with and then without its port. The first
// server is chosen by weighted round robin; the others are alternatives for retries. A server that is down is chosen
// only if all are, so the rest share its requests by weight.
func (p *Pool) Lookup(host string, now time.Time) []Server {
	host = strings.ToLower(host)
	p.mu.Lock()
	defer p.mu.Unlock()
	p.expire(host, now)

	if len(p.hosts[host]) == 0 {
		name, _, err := net.SplitHostPort(host)
		if err != nil {
			return nil
		}
		host = name
		p.expire(host, now)
	}

	all := p.hosts[host]
	if len(all) == 0 {
		return nil
	}

	next := choose(all, p.IsDown)
	if next < 0 {
		next = choose(all, nil)
	}

	servers := make([]Server, len(all))
	for i := range all {
		servers[i] = all[(next+i)%len(all)].Server
	}
	return servers
}

// choose returns the index of the next server, or -1 if skip, which may be nil, excludes all of them. It uses smooth
// weighted round robin, as nginx does: every server gains its weight in credit, and the one with the most credit is
// chosen and pays the total.
func choose(all []*poolEntry, skip func(address string) bool) int {
	next, total := -1, 0
	for i, entry := range all {
		if skip != nil && skip(entry.Address) {
			continue
		}
		entry.credit += entry.Weight
		total += entry.Weight
		if next < 0 || entry.credit > all[next].credit {
			next = i
		}
	}

	if next >= 0 {
		all[next].credit -= total
	}
	return next
}

// All returns every subscribed server, sorted by host.
func (p *Pool) All(now time.Time) []Server {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.sweep(now)
	var servers []Server
	for _, host := range slices.Sorted(maps.Keys(p.hosts)) {
		for _, entry := range p.hosts[host] {
			servers = append(servers, entry.Server)
		}
	}
	return servers
}

// Resume adds servers taken over from another pool. They expire as usual unless they announce themselves again.
func (p *Pool) Resume(servers []Server, now time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, s := range servers {
		p.add(&poolEntry{Server: s, seen: now})
	}
}
