package config

import (
	"fmt"
	"strings"
	"time"

	"github.com/cohortd/cohort/internal/sys/redact"
)

// Summary returns a short human-readable description of the configuration, with secrets redacted. If verbose is set, it
// includes how each limit behaves during failures.
func (c *Config) Summary(verbose bool) []string {
	lines := []string{fmt.Sprintf("node %s, data in %s", c.Node, c.Data), c.clusterSummary()}
	for _, k := range c.Caches {
		scope := "replicated"
		if k.NodeLocal {
			scope = "local to this node"
		}
		lines = append(lines, fmt.Sprintf("cache %s: %d items of %d bytes, %s", k.Name, k.Items, k.BlockSize, scope))
	}

	if verbose {
		lines = append(lines, c.limitSummary()...)
	} else {
		for _, d := range c.Limits {
			lines = append(lines, d.ShortSummary())
		}
	}

	for _, l := range c.Legions {
		role := fmt.Sprintf("valor %d", l.Valor)
		if l.Valor == 0 {
			role = "valor 0 (arbiter: votes but never becomes lord)"
		}
		if u := c.findUDP(l.Name); u != nil {
			lines = append(lines, fmt.Sprintf("legion %s: %s, quorum %d, uWSGI's election on %s", l.Name, role, max(u.Quorum, 1), u.Addr))
			continue
		}
		lines = append(lines, fmt.Sprintf("legion %s: %s, quorum %d", l.Name, role, max(l.Quorum, 1)))
	}

	for _, v := range c.VIPs {
		lines = append(lines, fmt.Sprintf("floating address %s on the lord of %s, interface %s", v.Address.Prefix, v.Legion, v.Address.Interface))
	}

	for _, d := range c.Daemons {
		where := "on every node"
		if d.Legion != "" {
			where = "on the lord of " + d.Legion
		}
		lines = append(lines, fmt.Sprintf("daemon %s %s: %s", d.Name, where, MaskCommand(d.Command)))
	}

	for _, j := range c.Crons {
		where := "on every node"
		if j.Legion != "" {
			where = "on the lord of " + j.Legion
		}
		next := j.Schedule.Next(time.Now(), j.Zone)
		lines = append(lines, fmt.Sprintf("job %s %s, %s, next at %s: %s",
			j.Name, where, j.Schedule, next.Format(time.DateTime+" MST"), MaskCommand(j.Command)))
	}

	for _, l := range c.Gateway.Listen {
		kind := "http"
		switch {
		case l.TLS != nil:
			kind = "https"
		case l.Protocol != "":
			kind = string(l.Protocol)
		}
		lines = append(lines, kind+" on "+l.Addr)
	}

	if len(c.ACME.Names) > 0 {
		lines = append(lines, "certificates for "+strings.Join(c.ACME.Names, ", ")+" from "+redact.URL(c.ACME.CA))
	}
	if len(c.Gateway.Listen) == 0 {
		lines = append(lines, "no HTTP listener (add http-socket = :8080 to open one)")
	}

	for _, f := range c.Forwards {
		lines = append(lines, fmt.Sprintf("forward from %s to port %d on the lord of %s", f.Addr, f.Port, f.Legion))
	}

	for _, m := range c.Memcached {
		lines = append(lines, "memcached on "+m.Addr+", cache "+m.Cache)
	}

	if l := c.API.Listen; l.Addr != "" {
		line := "api on " + l.Addr
		if l.TLS != nil {
			line += " with TLS"
		}
		lines = append(lines, fmt.Sprintf("%s, tokens: %d", line, len(c.API.Tokens)))
	}

	if c.API.AppSocket != "" {
		lines = append(lines, "app socket on "+c.API.AppSocket)
	}
	if c.Stats.Addr != "" {
		lines = append(lines, "stats on "+c.Stats.Addr)
	}
	if c.Stats.MetricsAddr != "" {
		lines = append(lines, "metrics on "+c.Stats.MetricsAddr)
	}
	return append(lines, fmt.Sprintf("rules: %d", len(c.Rules)))
}

func (c *Config) clusterSummary() string {
	if c.Cluster.Bind == "" {
		return "single-node cluster (cluster = IP:PORT is not set)"
	}

	s := "cluster " + c.Cluster.Name + " on " + c.Cluster.Bind
	if c.Cluster.Advertise != "" {
		s += ", advertised as " + c.Cluster.Advertise
	}

	if len(c.Cluster.Join) > 0 {
		s += ", joins " + strings.Join(c.Cluster.Join, ", ")
	}
	if c.Cluster.Expect > 0 {
		s += fmt.Sprintf(", cluster-expect %d", c.Cluster.Expect)
	}
	if c.Cluster.Client {
		s += ", as a client"
	}
	return s
}
