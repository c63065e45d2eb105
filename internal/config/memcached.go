package config

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"

	"github.com/cohortd/cohort/cachefsm/cache"
	"github.com/cohortd/cohort/internal/cache/memcached"
	"github.com/cohortd/cohort/router/forwarded"
)

// setMemcached parses ADDRESS[,cache=NAME][,allow=CIDR;CIDR]. The caches are known by now, because cache2 has priority.
func (p *cacheParser) setMemcached(e entry) error {
	addr, rest, _ := strings.Cut(e.value, ",")
	m := memcached.Config{Addr: strings.TrimSpace(addr), Where: e.position.String()}
	pairs, err := parsePairs(rest)
	if err != nil {
		return err
	}

	for _, kv := range pairs {
		switch kv.key {
		case "cache":
			m.Cache = kv.value
		case "allow":
			for item := range strings.SplitSeq(kv.value, ";") {
				network, err := forwarded.ParseNetwork(strings.TrimSpace(item))
				if err != nil {
					return fmt.Errorf("allow: %w", err)
				}
				m.Allow = append(m.Allow, network)
			}
		default:
			return fmt.Errorf("unknown key %s; valid keys are cache and allow", quoteName(kv.key))
		}
	}

	if len(m.Allow) == 0 && !isLocalAddr(m.Addr) {
		return fmt.Errorf("%s is not a loopback address, and the memcached protocol has no authentication; "+
			"use 127.0.0.1 or a Unix socket, or list the clients in allow=CIDR", m.Addr)
	}

	i := slices.IndexFunc(p.config.Caches, func(c cache.Spec) bool { return m.Cache == "" || c.Name == m.Cache })
	switch {
	case i < 0 && m.Cache == "":
		return errors.New("no cache is defined; add cache2 = name=NAME,items=N")
	case i < 0:
		return fmt.Errorf("cache %s is not defined; add cache2 = name=%s,items=N", quoteName(m.Cache), m.Cache)
	case p.config.Caches[i].NodeLocal:
		return fmt.Errorf("cache %s has scope=node; select a replicated cache with cache=NAME", quoteName(p.config.Caches[i].Name))
	}

	m.Cache = p.config.Caches[i].Name
	m.MaxValue = p.config.Caches[i].Clamped().BlockSize
	p.config.Memcached = append(p.config.Memcached, m)
	return nil
}

// isLocalAddr reports whether only this host can connect to a listener address.
func isLocalAddr(addr string) bool {
	if !strings.Contains(addr, ":") {
		return true // a Unix socket
	}
	host, _, _ := net.SplitHostPort(addr)
	ip, _ := netip.ParseAddr(host)
	return host == "localhost" || ip.IsLoopback()
}
