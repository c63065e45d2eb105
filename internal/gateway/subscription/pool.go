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

// Pool is who has announced himself.
type Pool struct {
	Keys   *Keys         // nil: everybody is believed
	Silent time.Duration // who says nothing for so long is gone
	Skew   time.Duration // most that the clock of who signs may be off

	mu    sync.Mutex
	hosts map[string][]*member // by Server.Host
	count int
	swept time.Time       // when all who were silent were last left out
	gone  map[place]int64 // times of the last packets of those who are gone, as long as these could come again
}

// place is a server by its host and address.
type place struct{ host, address string }

type member struct {
	Server
	seen   time.Time
	time   int64 // of the last packet
	credit int
}

// mostServers bounds what strangers can have remembered.
const mostServers = 10000

// Take takes a packet in, and says whether that has changed who is there.
func (p *Pool) Take(packet Packet, now time.Time) (changed bool, err error) {
	if p.Keys != nil {
		if err := p.Keys.check(packet); err != nil {
			return false, fmt.Errorf("it is not believed: %w", err)
		}
		if off := now.Sub(time.Unix(packet.Time, 0)).Abs(); off > p.Skew {
			return false, fmt.Errorf("it is %s off the time here: it is an old one, or a clock is wrong", off.Truncate(time.Second))
		}
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.count >= mostServers && now.Sub(p.swept) >= time.Second { // it takes a while, and strangers can send many packets
		p.sweep(now)
	}
	p.forget(packet.Host, now)
	all, at := p.hosts[packet.Host], place{packet.Host, packet.Address}
	i := slices.IndexFunc(all, func(m *member) bool { return m.Address == packet.Address })
	switch {
	case i < 0 && p.Keys != nil && packet.Time <= p.gone[at]:
		return false, errSeen
	case i < 0 && packet.Leaves:
		return false, nil
	case i < 0 && p.count >= mostServers:
		return false, errors.New("too many are there already")
	case i < 0:
		delete(p.gone, at)
		p.add(&member{Server: packet.Server, seen: now, time: packet.Time})
		return true, nil
	case p.Keys != nil && packet.Time <= all[i].time:
		return false, errSeen
	case packet.Leaves:
		p.miss(at, all[i].time, now) // and not that of the farewell: who starts again at once may announce himself in the same second
		p.set(packet.Host, slices.Delete(slices.Clone(all), i, i+1))
		return true, nil
	}
	m := all[i]
	m.Server, m.seen, m.time = packet.Server, now, packet.Time
	return false, nil
}

// errSeen says that somebody sends a packet again.
var errSeen = errors.New("it was seen before")

// miss remembers who is gone: his packets must not bring him back, as long as they count.
func (p *Pool) miss(at place, last int64, now time.Time) {
	if p.Keys == nil {
		return
	}
	if p.gone == nil {
		p.gone = map[place]int64{}
	}
	p.gone[at] = last
	maps.DeleteFunc(p.gone, func(_ place, last int64) bool { return now.Sub(time.Unix(last, 0)) > p.Skew })
}

func (p *Pool) add(m *member) { p.set(m.Host, append(slices.Clone(p.hosts[m.Host]), m)) }

func (p *Pool) set(host string, all []*member) {
	if p.hosts == nil {
		p.hosts = map[string][]*member{}
	}
	p.count += len(all) - len(p.hosts[host])
	p.hosts[host] = all
	if len(all) == 0 {
		delete(p.hosts, host)
	}
}

// forget leaves those out that have said nothing for too long.
func (p *Pool) forget(host string, now time.Time) {
	silent := func(m *member) bool { return now.Sub(m.seen) > p.Silent }
	all := p.hosts[host]
	if !slices.ContainsFunc(all, silent) {
		return
	}
	for _, m := range all {
		if silent(m) {
			p.miss(place{host, m.Address}, m.time, now)
		}
	}
	p.set(host, slices.DeleteFunc(slices.Clone(all), silent))
}

// sweep forgets the silent ones of all hosts.
func (p *Pool) sweep(now time.Time) {
	p.swept = now
	for host := range p.hosts {
		p.forget(host, now)
	}
}

// For is the servers of a host as clients name it, with or without a port. The first one is whose turn it is, by their
// weights; the others may be asked in its place.
func (p *Pool) For(host string, now time.Time) []Server {
	host = strings.ToLower(host)
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.forget(host, now); len(p.hosts[host]) == 0 {
		name, _, err := net.SplitHostPort(host)
		if err != nil {
			return nil
		}
		host = name
		p.forget(host, now)
	}
	all := p.hosts[host]
	if len(all) == 0 {
		return nil
	}
	// Smooth weighted round robin, as nginx has it: who has the most credit pays for all.
	next, total := 0, 0
	for i, m := range all {
		m.credit += m.Weight
		total += m.Weight
		if m.credit > all[next].credit {
			next = i
		}
	}
	all[next].credit -= total
	servers := make([]Server, len(all))
	for i := range all {
		servers[i] = all[(next+i)%len(all)].Server
	}
	return servers
}

// All is everybody who is there, by host and address.
func (p *Pool) All(now time.Time) []Server {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.sweep(now)
	var servers []Server
	for _, host := range slices.Sorted(maps.Keys(p.hosts)) {
		for _, m := range p.hosts[host] {
			servers = append(servers, m.Server)
		}
	}
	return servers
}

// Resume goes on with those that another pool has had. They have to say again that they are there.
func (p *Pool) Resume(servers []Server, now time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, s := range servers {
		p.add(&member{Server: s, seen: now})
	}
}
