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
func (r *statsParser) options() []option {
	s := &r.config.Stats
	rows := []option{
		{name: "stats", aliases: []string{"stats-server"}, help: "HOST:PORT|PATH|@NAME: give uWSGI's statistics here, as JSON, to uwsgitop and its like; :PORT is for this machine alone", set: r.statsAddress(&s.Addr, &s.Where)},
		{name: "stats-http", help: "with a head of HTTP, for browsers", kind: yesNo, set: yes(&s.HTTP)},
		{name: "stats-minified", aliases: []string{"stats-min"}, help: "on one line", kind: yesNo, set: yes(&s.Minified)},
		{name: "stats-no-cores", help: "without the cores, which are the places where requests run", kind: yesNo, set: yes(&s.NoCores)},
		{name: "stats-no-metrics", help: "without the metrics", kind: yesNo, set: yes(&s.NoMetrics)},
		{name: "stats-vars", help: "with the variables of running requests, but for what may be secret", kind: yesNo, set: yes(&s.Vars)},
		{name: "http-metrics", help: "HOST:PORT|PATH: answer /metrics for Prometheus here, and /livez and /readyz; :PORT is for this machine alone", set: r.statsAddress(&s.Pages, &s.PagesWhere)},
		{name: "enable-metrics", help: "accepted; there are always metrics", kind: yesNo, idle: true, set: ignore},
	}
	rows = append(rows, r.pushOptions()...)
	for i := range rows {
		rows[i].group = groupStats
	}
	return rows
}

// pushOptions makes the rows of servers that get numbers.
func (r *statsParser) pushOptions() []option {
	s, c := &r.config.Stats, &r.config.Stats.Carbon
	s.PushEvery, c.Every, c.Timeout, c.Root, c.Idle = 3*time.Second, time.Minute, 3*time.Second, "uwsgi", "last"
	return []option{
		{name: "stats-push", help: "statsd:HOST:PORT[,PREFIX]: send uWSGI's metrics to a server of StatsD", value: "PREFIX is uwsgi", kind: list, set: r.setPush},
		{name: "stats-pusher-default-freq", aliases: []string{"stats-pushers-default-freq"}, help: "TIME: how often", value: "3s", set: positive(&s.PushEvery)},
		{name: "carbon", help: "HOST:PORT: send uWSGI's numbers to a server of Graphite", kind: list, set: func(e entry) error {
			c.Servers = append(c.Servers, e.value)
			return checkHostPort(e.value, false)
		}},
		{name: "carbon-freq", help: "TIME: how often", value: "60s", set: positive(&c.Every)},
		{name: "carbon-timeout", help: "TIME: most time that sending takes", value: "3s", set: positive(&c.Timeout)},
		{name: "carbon-root", help: "NAME: begins all names, which are ROOT.HOST.ID.NAME", value: "uwsgi", set: text(&c.Root)},
		{name: "carbon-id", help: "NAME: the third part of them", value: "the first address of clients, with _ for dots", set: text(&c.ID)},
		{name: "carbon-hostname-dots", help: "TEXT: put this in the place of dots in HOST", value: "they stay", set: text(&c.Dots)},
		{name: "carbon-idle-avg", help: "last|zero|none: what avg_rt is when nobody came", value: "last", set: r.setIdle},
		{name: "carbon-no-workers", help: "without the numbers of the worker, which are those of the node", kind: yesNo, set: yes(&c.NoWorkers)},
		{name: "carbon-use-metrics", help: "with all metrics", kind: yesNo, set: yes(&c.Metrics)},
		{name: "carbon-name-resolve", aliases: []string{"carbon-resolve-names"}, help: "accepted; HOST may be a name", kind: yesNo, idle: true, set: ignore},
		{name: "carbon-max-retry", aliases: []string{"carbon-retry-delay"}, help: "N: accepted; a server that fails is asked again after carbon-freq", idle: true, set: ignore},
	}
}

// setPush reads statsd:HOST:PORT[,PREFIX].
func (r *statsParser) setPush(e entry) error {
	addr, ours := strings.CutPrefix(e.value, "statsd:")
	if !ours {
		return errors.New("write statsd:HOST:PORT[,PREFIX]: there is no other pusher. carbon = HOST:PORT is for Graphite, http-metrics for Prometheus")
	}
	addr, prefix, _ := strings.Cut(addr, ",")
	if strings.ContainsAny(prefix, ":|@ \t") {
		return fmt.Errorf("%q is no prefix of a name", prefix)
	}
	r.config.Stats.StatsD = append(r.config.Stats.StatsD, stats.StatsD{Addr: addr, Prefix: prefix})
	return checkHostPort(addr, false)
}

func (r *statsParser) setIdle(e entry) error {
	if e.value != "last" && e.value != "zero" && e.value != "none" {
		return fmt.Errorf("%q is none of last, zero and none", e.value)
	}
	r.config.Stats.Carbon.Idle = e.value
	return nil
}

// statsAddress takes an address for those who watch the node. In uWSGI :PORT is open to everybody, who then reads what runs
// on the machine, and how: here that has to be said.
func (r *statsParser) statsAddress(addr, where *string) func(entry) error {
	return func(e entry) error {
		*addr, *where = e.value, e.place.String()
		if host, port, err := net.SplitHostPort(e.value); err == nil && host == "" {
			*addr = "127.0.0.1:" + port
			r.notice(e.place, "%s = %s is for this machine alone: write 0.0.0.0:%s where others are to read it", e.key, e.value, port)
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
	for i, l := range c.listens().Listen {
		all = append(all, Address{l.Addr, l.Where, i < len(c.Gateway.Listen)})
	}
	return all
}

// listens are all addresses that a node binds, so that no two are the same.
func (c *Config) listens() gateway.Config {
	g := c.Gateway
	g.Listen = slices.Clone(g.Listen)
	for _, l := range []gateway.Listen{{Addr: c.Stats.Addr, Where: c.Stats.Where}, {Addr: c.Stats.Pages, Where: c.Stats.PagesWhere}} {
		if l.Where != "" {
			g.Listen = append(g.Listen, l)
		}
	}
	return g
}
