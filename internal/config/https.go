package config

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/cohortd/cohort/internal/gateway"
)

// noticeClientCertBypass reports each plain HTTP listener if an sni site requires a client certificate. All listeners
// serve all sites, and only a TLS handshake enforces the requirement.
func (ld *loader) noticeClientCertBypass() {
	g := ld.config.Gateway
	i := slices.IndexFunc(g.SNI, func(site gateway.SNI) bool {
		return slices.ContainsFunc(g.Listen, func(l gateway.ListenerConfig) bool {
			return l.TLS != nil && strings.HasPrefix(cmp.Or(site.TLS.ClientCA, l.TLS.ClientCA), "!")
		})
	})
	if i < 0 {
		return
	}

	for _, l := range g.Listen {
		if l.TLS != nil || l.ToHTTPS || l.Protocol != "" {
			continue
		}

		at, err := ld.locateError(fmt.Errorf("%s: the site %s requires a client certificate (%s), "+
			"but the plain HTTP listener %s serves it without one; use http-to-https, or refuse these requests with a rule",
			l.Where, g.SNI[i].Name, g.SNI[i].Where, l.Addr), ld.seen["http-socket"])
		ld.notice(at, "%v", err)
	}
}
