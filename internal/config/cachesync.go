package config

import (
	"errors"
	"fmt"
	"net"
	"strings"

	"github.com/cohortd/cohort/cachefsm/cache"
)

// CacheSync is a cache of a uWSGI that is to be taken over.
type CacheSync struct {
	Addr  string
	There string // its name there; empty: the first one
	Cache string // its name here
	Spec  cache.Spec
}

func (p *cacheParser) setCacheSync(e entry) error {
	addr, name, named := strings.Cut(e.value, ",")
	if _, port, err := net.SplitHostPort(addr); err != nil || port == "" {
		return fmt.Errorf("%q is not HOST:PORT: it is an address of socket in the ini of uWSGI", addr)
	}
	for _, s := range p.config.Caches {
		if s.Name == name || !named {
			p.config.CacheSync = append(p.config.CacheSync, CacheSync{Addr: addr, There: name, Cache: s.Name, Spec: s})
			return nil
		}
	}
	if !named {
		return errors.New("there is no cache to put it into: add cache2 = name=NAME,items=N")
	}
	return fmt.Errorf("there is no cache %q to put it into: add cache2 = name=%s,items=N", name, name)
}
