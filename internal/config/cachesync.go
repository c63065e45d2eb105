package config

import (
	"errors"
	"fmt"
	"net"
	"strings"

	"github.com/cohortd/cohort/cachefsm/cache"
)

// CacheSync describes a cache to import from a running uWSGI server.
type CacheSync struct {
	Addr       string
	RemoteName string // cache name in uWSGI; empty for its first cache
	Cache      string // name of the local cache
	Spec       cache.Spec
}

func (p *cacheParser) setCacheSync(e entry) error {
	addr, name, named := strings.Cut(e.value, ",")
	if _, port, err := net.SplitHostPort(addr); err != nil || port == "" {
		return fmt.Errorf("%q is not HOST:PORT; use the address of a socket option in the uWSGI configuration", addr)
	}
	for _, s := range p.config.Caches {
		if s.Name == name || !named {
			p.config.CacheSync = append(p.config.CacheSync, CacheSync{Addr: addr, RemoteName: name, Cache: s.Name, Spec: s})
			return nil
		}
	}
	if !named {
		return errors.New("no cache to import into; add cache2 = name=NAME,items=N")
	}
	return fmt.Errorf("unknown cache %q; add cache2 = name=%s,items=N", name, name)
}
