package config

import (
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/cohortd/cohort/internal/gateway"
	"github.com/cohortd/cohort/internal/telemetry/stats"
	"github.com/cohortd/cohort/legion/tcpforward"
)

// statsParser parses the options for statistics and metrics.
type statsParser struct {
	*parserState
}

// options returns the option definitions for the stats server and the metrics endpoint, followed by pushOptions.
func (p *statsParser) options() []option {
	s := &p.config.Stats
	rows := []option{
		{
			name:    "stats",
			aliases: []string{"stats-server"},
			help: "HOST:PORT|PATH|@NAME: serve uWSGI-compatible JSON statistics on this address, for tools such as uwsgitop; " +
				":PORT listens on loopback only",
			set: p.statsAddress(&s.Addr, &s.Where),
		},
		{name: "stats-http", help: "serve the statistics over HTTP, for browsers", kind: kindBool, set: setBool(&s.HTTP)},
		{
			name:    "stats-minified",
			aliases: []string{"stats-min"},
			help:    "write the statistics on one line",
			kind:    kindBool,
			set:     setBool(&s.Minified),
		},
		{name: "stats-no-cores", help: "omit the cores (request slots) from the statistics", kind: kindBool, set: setBool(&s.NoCores)},
		{name: "stats-no-metrics", help: "omit the metrics from the statistics", kind: kindBool, set: setBool(&s.NoMetrics)},
		{
			name: "stats-vars",
			help: "include the variables of in-flight requests, except those that may be sensitive",
			kind: kindBool,
			set:  setBool(&s.Vars),
		},
		{
			name: "http-metrics",
			help: "HOST:PORT|PATH: serve Prometheus metrics at /metrics, and the health checks /livez and /readyz, on this address; " +
				":PORT listens on loopback only",
			set: p.statsAddress(&s.MetricsAddr, &s.MetricsWhere),
		},
		{name: "enable-metrics", help: "accepted; metrics are always enabled", kind: kindBool, noOp: true, set: ignore},
	}

	rows = append(rows, p.pushOptions()...)
	for i := range rows {
		rows[i].group = groupStats
	}
	return rows
}

// pushOptions returns the option definitions for pushing metrics to StatsD and Graphite.
func (p *statsParser) pushOptions() []option {
	s := &p.config.Stats
	c := &p.config.Stats.Carbon
	s.PushEvery = 3 * time.Second
	c.Every = time.Minute
	c.Timeout = 3 * time.Second
	c.Root = "uwsgi"
	c.IdleAverage = "last"

	return []option{
		{
			name:        "stats-push",
			help:        "statsd:HOST:PORT[,PREFIX]: experimental push of uWSGI's metrics to a StatsD server",
			defaultText: "PREFIX is uwsgi",
			kind:        kindList,
			set:         p.setPush,
		},
		{
			name:        "stats-pusher-default-freq",
			aliases:     []string{"stats-pushers-default-freq"},
			help:        "TIME: interval between pushes to StatsD",
			defaultText: "3s",
			set:         setPositiveDuration(&s.PushEvery),
		},
		{name: "carbon", help: "HOST:PORT: experimental push of uWSGI's statistics to Graphite (Carbon)", kind: kindList, set: func(e entry) error {
			c.Servers = append(c.Servers, e.value)
			return checkHostPort(e.value, false)
		}},
		{name: "carbon-freq", help: "TIME: interval between pushes to Graphite", defaultText: "60s", set: setPositiveDuration(&c.Every)},
		{name: "carbon-timeout", help: "TIME: timeout for one push to Graphite", defaultText: "3s", set: setPositiveDuration(&c.Timeout)},
		{
			name:        "carbon-root",
			help:        "NAME: first component of Graphite metric names, which have the form ROOT.HOST.ID.NAME",
			defaultText: "uwsgi",
			set:         setString(&c.Root),
		},
		{
			name:        "carbon-id",
			help:        "NAME: the ID component of Graphite metric names",
			defaultText: "the first listen address, with _ for dots",
			set:         setString(&c.ID),
		},
		{
			name:        "carbon-hostname-dots",
			help:        "TEXT: replace dots in the HOST component with this text",
			defaultText: "dots are kept",
			set:         setString(&c.DotReplacement),
		},
		{
			name:        "carbon-idle-avg",
			help:        "last|zero|none: value of avg_rt for an interval without requests",
			defaultText: "last",
			set:         p.setCarbonIdleAvg,
		},
		{
			name: "carbon-no-workers",
			help: "omit the per-worker statistics, which equal those of the node",
			kind: kindBool,
			set:  setBool(&c.NoWorkers),
		},
		{name: "carbon-use-metrics", help: "also push all metrics to Graphite", kind: kindBool, set: setBool(&c.Metrics)},
		{
			name:    "carbon-name-resolve",
			aliases: []string{"carbon-resolve-names"},
			help:    "accepted; host names are always resolved",
			kind:    kindBool,
			noOp:    true,
			set:     ignore,
		},
		{
			name:    "carbon-max-retry",
			aliases: []string{"carbon-retry-delay"},
			help:    "N: accepted; a failed server is retried after carbon-freq",
			noOp:    true,
			set:     ignore,
		},
	}
}

// setPush parses statsd:HOST:PORT[,PREFIX].
func (p *statsParser) setPush(e entry) error {
	addr, isOption := strings.CutPrefix(e.value, "statsd:")
	if !isOption {
		return errors.New("only statsd:HOST:PORT[,PREFIX] is supported; use carbon = HOST:PORT for Graphite, or http-metrics for Prometheus")
	}
	addr, prefix, _ := strings.Cut(addr, ",")
	if strings.ContainsAny(prefix, ":|@ \t") {
		return fmt.Errorf("invalid metric prefix %q", prefix)
	}
	p.config.Stats.StatsD = append(p.config.Stats.StatsD, stats.StatsDConfig{Addr: addr, Prefix: prefix})
	return checkHostPort(addr, false)
}

func (p *statsParser) setCarbonIdleAvg(e entry) error {
	if e.value != "last" && e.value != "zero" && e.value != "none" {
		return fmt.Errorf("%q must be one of last, zero or none", e.value)
	}
	p.config.Stats.Carbon.IdleAverage = e.value
	return nil
}

// statsAddress returns a setter for a monitoring address. :PORT binds to loopback, not to all interfaces as in uWSGI,
// because statistics reveal what runs on the host. Remote access needs an explicit host.
func (p *statsParser) statsAddress(addr, where *string) func(entry) error {
	return func(e entry) error {
		*addr = e.value
		*where = e.position.String()
		if host, port, err := net.SplitHostPort(e.value); err == nil && host == "" {
			*addr = "127.0.0.1:" + port
			p.notice(e.position, "%s = %s listens on loopback only; use 0.0.0.0:%s to allow remote access", e.key, e.value, port)
		}
		return nil
	}
}

// Address is an address that a node listens on.
type Address struct {
	Addr  string `json:"addr"`
	Where string `json:"where"` // "file:line" of the option
	HTTP  bool   `json:"http"`  // a gateway, API or legion-forward listener, which stays open across an in-place upgrade
}

// Addresses returns the listen addresses of the gateway, the API, the forwards and the other servers.
func (c *Config) Addresses() []Address {
	all := []Address{}
	for i, l := range c.allListeners().Listen {
		isForward := slices.ContainsFunc(c.Forwards, func(f tcpforward.Config) bool { return f.Addr == l.Addr })
		all = append(all, Address{l.Addr, l.Where, i < len(c.Gateway.Listen) || l.Addr == c.API.Listen.Addr || isForward})
	}
	return all
}

// allListeners returns a copy of the gateway configuration with the API, stats and metrics addresses added as listeners,
// so that the gateway's validation detects duplicates among them.
func (c *Config) allListeners() gateway.Config {
	g := c.Gateway
	g.Listen = slices.Clone(g.Listen)
	for _, l := range []gateway.ListenerConfig{
		c.API.Listen,
		{Addr: c.Stats.Addr, Where: c.Stats.Where},
		{Addr: c.Stats.MetricsAddr, Where: c.Stats.MetricsWhere},
	} {
		if l.Where != "" {
			g.Listen = append(g.Listen, l)
		}
	}

	for _, f := range c.Forwards {
		g.Listen = append(g.Listen, gateway.ListenerConfig{Addr: f.Addr, Where: f.Where})
	}

	for _, m := range c.Memcached {
		g.Listen = append(g.Listen, gateway.ListenerConfig{Addr: m.Addr, Where: m.Where})
	}
	return g
}
