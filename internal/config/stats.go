package config

import (
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/cohortd/cohort/internal/gateway"
	"github.com/cohortd/cohort/internal/stats"
)

// statsParser parses the options for statistics and metrics.
type statsParser struct {
	*parserState
}

// options makes the rows of what a node says of itself.
func (p *statsParser) options() []option {
	s := &p.config.Stats
	rows := []option{
		{name: "stats", aliases: []string{"stats-server"}, help: "HOST:PORT|PATH|@NAME: give uWSGI's statistics here, as JSON, to uwsgitop and its like; :PORT is for this machine alone", set: p.statsAddress(&s.Addr, &s.Where)},
		{name: "stats-http", help: "with a head of HTTP, for browsers", kind: kindBool, set: setBool(&s.HTTP)},
		{name: "stats-minified", aliases: []string{"stats-min"}, help: "on one line", kind: kindBool, set: setBool(&s.Minified)},
		{name: "stats-no-cores", help: "without the cores, which are the places where requests run", kind: kindBool, set: setBool(&s.NoCores)},
		{name: "stats-no-metrics", help: "without the metrics", kind: kindBool, set: setBool(&s.NoMetrics)},
		{name: "stats-vars", help: "with the variables of running requests, but for what may be secret", kind: kindBool, set: setBool(&s.Vars)},
		{name: "http-metrics", help: "HOST:PORT|PATH: answer /metrics for Prometheus here, and /livez and /readyz; :PORT is for this machine alone", set: p.statsAddress(&s.Pages, &s.PagesWhere)},
		{name: "enable-metrics", help: "accepted; there are always metrics", kind: kindBool, noOp: true, set: ignore},
	}
	rows = append(rows, p.pushOptions()...)
	for i := range rows {
		rows[i].group = groupStats
	}
	return rows
}

// pushOptions makes the rows of servers that get numbers.
func (p *statsParser) pushOptions() []option {
	s, c := &p.config.Stats, &p.config.Stats.Carbon
	s.PushEvery, c.Every, c.Timeout, c.Root, c.Idle = 3*time.Second, time.Minute, 3*time.Second, "uwsgi", "last"
	return []option{
		{name: "stats-push", help: "statsd:HOST:PORT[,PREFIX]: send uWSGI's metrics to a server of StatsD", defaultText: "PREFIX is uwsgi", kind: kindList, set: p.setPush},
		{name: "stats-pusher-default-freq", aliases: []string{"stats-pushers-default-freq"}, help: "TIME: how often", defaultText: "3s", set: setPositiveDuration(&s.PushEvery)},
		{name: "carbon", help: "HOST:PORT: send uWSGI's numbers to a server of Graphite", kind: kindList, set: func(e entry) error {
			c.Servers = append(c.Servers, e.value)
			return checkHostPort(e.value, false)
		}},
		{name: "carbon-freq", help: "TIME: how often", defaultText: "60s", set: setPositiveDuration(&c.Every)},
		{name: "carbon-timeout", help: "TIME: most time that sending takes", defaultText: "3s", set: setPositiveDuration(&c.Timeout)},
		{name: "carbon-root", help: "NAME: begins all names, which are ROOT.HOST.ID.NAME", defaultText: "uwsgi", set: setString(&c.Root)},
		{name: "carbon-id", help: "NAME: the third part of them", defaultText: "the first address of clients, with _ for dots", set: setString(&c.ID)},
		{name: "carbon-hostname-dots", help: "TEXT: put this in the place of dots in HOST", defaultText: "they stay", set: setString(&c.Dots)},
		{name: "carbon-idle-avg", help: "last|zero|none: what avg_rt is when nobody came", defaultText: "last", set: p.setCarbonIdleAvg},
		{name: "carbon-no-workers", help: "without the numbers of the worker, which are those of the node", kind: kindBool, set: setBool(&c.NoWorkers)},
		{name: "carbon-use-metrics", help: "with all metrics", kind: kindBool, set: setBool(&c.Metrics)},
		{name: "carbon-name-resolve", aliases: []string{"carbon-resolve-names"}, help: "accepted; HOST may be a name", kind: kindBool, noOp: true, set: ignore},
		{name: "carbon-max-retry", aliases: []string{"carbon-retry-delay"}, help: "N: accepted; a server that fails is asked again after carbon-freq", noOp: true, set: ignore},
	}
}

// setPush reads statsd:HOST:PORT[,PREFIX].
func (p *statsParser) setPush(e entry) error {
	addr, isOption := strings.CutPrefix(e.value, "statsd:")
	if !isOption {
		return errors.New("write statsd:HOST:PORT[,PREFIX]: there is no other pusher. carbon = HOST:PORT is for Graphite, http-metrics for Prometheus")
	}
	addr, prefix, _ := strings.Cut(addr, ",")
	if strings.ContainsAny(prefix, ":|@ \t") {
		return fmt.Errorf("%q is no prefix of a name", prefix)
	}
	p.config.Stats.StatsD = append(p.config.Stats.StatsD, stats.StatsD{Addr: addr, Prefix: prefix})
	return checkHostPort(addr, false)
}

func (p *statsParser) setCarbonIdleAvg(e entry) error {
	if e.value != "last" && e.value != "zero" && e.value != "none" {
		return fmt.Errorf("%q is none of last, zero and none", e.value)
	}
	p.config.Stats.Carbon.Idle = e.value
	return nil
}

// statsAddress takes an address for those who watch the node. In uWSGI :PORT is open to everybody, who then reads what runs
// on the machine, and how: here that has to be said.
func (p *statsParser) statsAddress(addr, where *string) func(entry) error {
	return func(e entry) error {
		*addr, *where = e.value, e.position.String()
		if host, port, err := net.SplitHostPort(e.value); err == nil && host == "" {
			*addr = "127.0.0.1:" + port
			p.notice(e.position, "%s = %s is for this machine alone: write 0.0.0.0:%s where others are to read it", e.key, e.value, port)
		}
		return nil
	}
}

// Address is one that a node binds.
type Address struct {
	Addr  string `json:"addr"`
	Where string `json:"where"` // file:line
	HTTP  bool   `json:"http"`  // of the gateway, which keeps it when another program takes over
}

// Addresses are all that clients and readers of statistics reach.
func (c *Config) Addresses() []Address {
	all := []Address{}
	for i, l := range c.allListeners().Listen {
		all = append(all, Address{l.Addr, l.Where, i < len(c.Gateway.Listen)})
	}
	return all
}

// allListeners are all addresses that a node binds, so that no two are the same.
func (c *Config) allListeners() gateway.Config {
	g := c.Gateway
	g.Listen = slices.Clone(g.Listen)
	for _, l := range []gateway.Listen{{Addr: c.Stats.Addr, Where: c.Stats.Where}, {Addr: c.Stats.Pages, Where: c.Stats.PagesWhere}} {
		if l.Where != "" {
			g.Listen = append(g.Listen, l)
		}
	}
	return g
}
