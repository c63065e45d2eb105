package config

import (
	"errors"
	"fmt"
	"net"
	"strings"

	"github.com/cohortd/cohort/internal/cache/cachesvc"
)

func (p *cacheParser) setCacheSync(e entry) error {
	addr, name, named := strings.Cut(e.value, ",")
	if _, port, err := net.SplitHostPort(addr); err != nil || port == "" {
		return fmt.Errorf("%q is not HOST:PORT; use the address of a socket option in the uWSGI configuration", addr)
	}

	for _, s := range p.config.Caches {
		if s.Name == name || !named {
			p.config.CacheSync = append(p.config.CacheSync, cachesvc.ImportSource{Addr: addr, RemoteName: name, Cache: s.Name, Spec: s})
			return nil
		}
	}

	if !named {
		return errors.New("no cache to import into; add cache2 = name=NAME,items=N")
	}
	return fmt.Errorf("unknown cache %q; add cache2 = name=%s,items=N", name, name)
}
