package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/cachefsm/op"
	"github.com/cohortd/cohort/daemons"
	"github.com/cohortd/cohort/internal/alarm/report"
	"github.com/cohortd/cohort/internal/cachesvc"
	"github.com/cohortd/cohort/internal/cron"
	"github.com/cohortd/cohort/internal/gateway"
	"github.com/cohortd/cohort/internal/stats"
	"github.com/cohortd/cohort/legion"
	"github.com/cohortd/cohort/router"
)

// statsService collects the node's statistics and publishes them: the uWSGI stats server, Prometheus metrics, health
// endpoints and push targets.
type statsService struct {
	n *Node

	requests *stats.Requests
	agreed   stats.Waits             // commit latency of writes to replicated caches
	behind   map[string]*stats.Waits // response latency of the configured upstreams, by address
	routes   []string                // names used by countas: rules
}

// watcher has the requests of clients counted.
type watcher struct {
	requests *stats.Requests
	gateway  *gateway.Gateway
	vars     bool // show the variables of requests that run
}

// watch counts from now on. The addresses of the ini are told apart.
func (ss *statsService) watch() {
	n := ss.n
	var listeners []string
	for _, l := range n.cfg.Gateway.Listen {
		listeners = append(listeners, l.Addr)
	}
	ss.requests = stats.NewRequests(listeners, ss.routes)
	ss.behind = map[string]*stats.Waits{}
	n.origins.Timed(func(addr string) func(time.Duration) {
		ss.behind[addr] = new(stats.Waits)
		return ss.behind[addr].Add
	})
	n.router.Watch(&watcher{ss.requests, n.gateway, n.cfg.Stats.Vars})
}

// Begin implements router.Watcher.
func (w *watcher) Begin(r *router.Request) {
	r.Place = w.requests.Begin(r.Place&placeMask, r.Started())
	if w.vars {
		w.requests.Show(r.Place, stats.Redact(r.Vars()))
	}
}

// End implements router.Watcher.
func (w *watcher) End(r *router.Request) {
	now := time.Now()
	place, route := r.Place&placeMask, r.Place>>placeBits
	w.requests.End(place, now, stats.Answer{
		Route:    route,
		Listener: w.gateway.CameIn(r.Context()), Method: r.HTTP.Method, Status: r.Status(), Size: r.Size(), Took: now.Sub(r.Started()),
		File: r.By == router.ByFile, Rule: r.By == router.ByRules, Unread: r.Status() == http.StatusRequestTimeout, Unfinished: r.Gone(),
		Unaccounted: !r.Counted(),
	})
}

// A request's Place is that of its core, and above that the number of the name that countas: gave it.
const (
	placeBits = 16
	placeMask = 1<<placeBits - 1
)

// mostRoutes bounds what metrics have of requests by name.
const mostRoutes = 200

// countAs is countas:NAME. Names come from the ini alone: each is a series of metrics.
func (ss *statsService) countAs(name string, _ *router.Scope) (router.Action, error) {
	switch {
	case name == "" || len(name) > 100 || strings.ContainsAny(name, "$ "):
		return nil, errors.New("it wants a NAME of 100 bytes at most, without spaces and variables")
	case !slices.Contains(ss.routes, name):
		ss.routes = append(ss.routes, name)
	}
	if len(ss.routes) > mostRoutes {
		return nil, fmt.Errorf("there are more than %d names", mostRoutes)
	}
	number := slices.Index(ss.routes, name) + 1
	return func(r *router.Request) router.Verdict {
		r.Place = r.Place&placeMask | number<<placeBits
		return router.Next
	}, nil
}

// unready says why clients should go to another node; empty: they need not.
func (n *Node) unready() string {
	switch {
	case n.ending.Load():
		return "the node is stopping"
	case !n.up.Load():
		return "the node is starting"
	case n.draining.Load():
		return "the node is drained"
	}
	return ""
}

// timed is a store whose changes are timed.
type timed struct {
	cachesvc.Store
	took *stats.Waits
}

// Do implements store.
func (t timed) Do(ctx context.Context, o []byte) (op.Result, error) {
	began := time.Now()
	r, err := t.Store.Do(ctx, o)
	if err == nil {
		t.took.Add(time.Since(began))
	}
	return r, err
}

// pages are /metrics, /livez and /readyz.
func (ss *statsService) pages() http.Handler { return stats.Pages(ss.told, ss.n.unready) }

// Pages implements api.Node.
func (a admin) Pages() http.Handler { return a.n.stats.pages() }

// statsMenu has health:, for who asks on the addresses of clients whether this node should get any, which is no request; and
// countas:.
func (ss *statsService) statsMenu() router.Menu {
	return router.Menu{Actions: map[string]router.Builder{
		"health":  router.Health(func() bool { return ss.n.unready() == "" }),
		"countas": ss.countAs,
	}}
}

// serveStats is uWSGI's stats server.
func (ss *statsService) serveStats(ctx context.Context, ready func()) error {
	n := ss.n
	l, err := ss.openFor(ctx, "stats", n.cfg.Stats.Addr, n.cfg.Stats.Where)
	if err != nil {
		return err
	}
	ready()
	return n.cfg.Stats.Serve(ctx, l, ss.told)
}

// servePages is http-metrics.
func (ss *statsService) servePages(ctx context.Context, ready func()) error {
	n := ss.n
	l, err := ss.openFor(ctx, "metrics", n.cfg.Stats.Pages, n.cfg.Stats.PagesWhere)
	if err != nil {
		return err
	}
	ready()
	return stats.ServePages(ctx, l, ss.pages(), n.log.With("part", "metrics"))
}

// pushStats is stats-push and carbon.
func (ss *statsService) pushStats(ctx context.Context, ready func()) error {
	ready()
	ss.n.cfg.Stats.Push(ctx, ss.told, ss.n.log.With("part", "pushers"))
	<-ctx.Done()
	return nil
}

func (ss *statsService) openFor(ctx context.Context, part, addr, where string) (net.Listener, error) {
	l, err := ss.n.cfg.Gateway.Open(ctx, gateway.Listen{Addr: addr, Where: where})
	if err == nil {
		ss.n.log.Info("listening", "part", part, "addr", l.Addr().String())
	}
	return l, err
}

// told is how this node is now, in plain values. It waits for nobody.
func (ss *statsService) told() stats.Node {
	n := ss.n
	status := admin{n}.Status()
	dir, _ := os.Getwd() // empty when it was removed
	requests, clients, behind := n.router.Stats(), n.gateway.Stats(), n.origins.Stats()
	t := stats.Node{
		Version: n.deps.Version, Ready: n.unready() == "", Began: time.Now().Add(-status.Uptime), Programs: n.upgrader.count + 1, Dir: dir,
		Mapped: router.Memory(0), Resident: router.Memory(1), Load: ss.requests.Load(), Refused: clients.Refused, Overdue: requests.Overdue, CutShort: requests.CutShort,
		Open: int(clients.Connections), Retried: stats.Retries{Unreached: behind.Unreached, Late: behind.Late, Broken: behind.Broken}, Sockets: ss.socketsTold(), Caches: ss.cachesTold(),
		Groups: ss.groupsTold(status.Groups), Logins: loginsTold(status.Auth), Metrics: ss.metricsTold(),
	}
	open := report.NewFilter().Text // whoever connects is told of commands, and not of passwords in them
	for _, d := range n.allDaemons() {
		told := daemonTold(d, time.Now())
		told.Ready = n.ready(d)
		told.Command = open(told.Command)
		told.Resident, told.CPU = daemons.Usage(d.PID)
		t.Daemons = append(t.Daemons, told)
	}
	if lost := n.cfg.Logs.Files.Lost; lost != nil {
		t.Unlogged = lost.Load()
	}
	for i := range status.Daemons {
		status.Daemons[i].Lines = nil // what programs say may be secret
		status.Daemons[i].Command = open(status.Daemons[i].Command)
	}
	jobs := n.crons.scheduler.Status()
	for i, c := range status.Crons {
		c.Command = open(c.Command)
		status.Crons[i].Command = c.Command
		told := stats.Cron{
			Fields: c.Fields, Command: c.Command, Legion: c.Legion, Unique: c.Unique, Running: c.Going > 0,
			Name: c.Name, Good: jobs[i].Good, Failed: jobs[i].Failed, Missed: jobs[i].Missed,
		}
		if last := slices.IndexFunc(jobs[i].Runs, func(r cron.Run) bool { return r.Ended }); last >= 0 {
			told.Took = jobs[i].Runs[last].Took
		}
		if c.Last != nil {
			told.Began = c.Last.Began
			last := *c.Last
			last.Lines = nil
			status.Crons[i].Last = &last
		}
		t.Crons = append(t.Crons, told)
	}
	for _, a := range status.Alarms {
		t.Alarms = append(t.Alarms, stats.Alarm{Name: a.Name, Raised: a.Raised, Delivered: a.Delivered, Repeated: a.Repeated, Dropped: a.Dropped, Failed: a.Failed})
	}
	for _, l := range n.legions {
		t.Legions = append(t.Legions, ss.legionTold(l))
	}
	for _, u := range n.origins.Upstreams() {
		t.Upstreams = append(t.Upstreams, stats.Upstream{Address: u.Address, Up: u.Up, Answered: u.Answered, Failed: u.Failed, Took: ss.behind[u.Address].Times()})
	}
	for _, c := range status.Counters {
		t.Events = append(t.Events, stats.Event{Name: c.Name, Count: c.Value})
	}
	t.Cohort = status
	return t
}

// daemonTold is a daemon but for what the kernel knows of it.
func daemonTold(d daemons.Status, now time.Time) stats.Daemon {
	told := stats.Daemon{
		Name: d.Name, Legion: d.Legion, Command: d.Command, PID: d.PID, Running: d.State == daemons.Running, Restarts: d.Restarts,
		Good: d.Exits.Good, Failed: d.Exits.Failed, Killed: d.Exits.Killed,
	}
	if d.State == daemons.Backoff {
		told.Rested = max(now.Sub(d.Since), time.Millisecond)
	}
	return told
}

func (ss *statsService) socketsTold() (all []stats.Socket) {
	n := ss.n
	queues, received := n.gateway.Queues(), n.gateway.Received()
	for i, l := range n.cfg.Gateway.Listen {
		s := stats.Socket{Name: l.Addr, Protocol: "http", Waiting: queues[i].Waiting, Most: queues[i].Most, Received: received[i]}
		switch {
		case l.Front != "":
			s.Protocol = string(l.Front)
		case l.TLS != nil:
			s.Protocol = "https"
		}
		all = append(all, s)
	}
	return all
}

func (ss *statsService) cachesTold() (all []stats.Cache) {
	for i, scope := range ss.n.caches.Infos() {
		s := i.Spec
		told := stats.Cache{Name: s.Name, Shared: scope == "cluster", Items: i.Items, Bytes: i.Bytes, Most: s.Items, Key: s.KeySize, Block: s.BlockSize}
		u := ss.n.caches.Usage(s.Name)
		told.Hits, told.Misses, told.Full, told.Changes, told.Changed = u.Hits, u.Misses, u.Full, u.Changes, u.Changed
		all = append(all, told)
	}
	slices.SortFunc(all, func(a, b stats.Cache) int { return cmp.Compare(a.Name, b.Name) })
	return all
}

func (ss *statsService) groupsTold(status []api.Group) (all []stats.Group) {
	for _, g := range status {
		told := stats.Group{Name: g.Name, Leads: g.Leader == ss.n.cfg.Node, Led: g.Leader != "", Applied: g.Applied, Peers: len(g.Voters) + len(g.Others)}
		if g.Name == "cache" {
			told.Agreed = ss.agreed.Times()
		}
		all = append(all, told)
	}
	return all
}

// loginsTold is what each rule that asks for logins has said. Those with one action are added up where they are told.
func loginsTold(status []api.Auth) (all []stats.Login) {
	for _, a := range status {
		for _, r := range []stats.Login{
			{Result: "accepted", Count: a.Accepted},
			{Result: "rejected", Count: a.Rejected},
			{Result: "forbidden", Count: a.Forbidden},
			{Result: "unavailable", Count: a.Unavailable},
			{Result: "continued", Count: a.Continued},
			{Result: "throttled", Count: a.Throttled},
		} {
			r.Method = a.Action
			all = append(all, r)
		}
	}
	return all
}

func (ss *statsService) metricsTold() (all []stats.Metric) {
	_, leads := ss.n.cache.Leading()
	metrics := ss.n.router.Metrics()
	for _, name := range metrics.Names() {
		m, _ := metrics.Metric(name)
		all = append(all, stats.Metric{Name: name, Value: m.Value(), Shared: m.Shared(), Told: !m.Shared() || leads})
	}
	return all
}

// legionTold is a legion with the times that uWSGI tells, which are those of the wall clock.
func (ss *statsService) legionTold(l *legion.Legion) stats.Legion {
	n := ss.n
	v, now, wall, s := l.View(), n.deps.Clock.Now(), time.Now(), l.Stats()
	t := stats.Legion{
		Name: l.Name(), Address: n.addrOf(), ID: v.Self, View: uint32(v.Hash()), Quorum: v.Quorum, Lord: v.Lord, Rules: l.IsLord(), Since: l.Since(), Term: v.Epoch, Elections: s.LordChanges,
		Packets: []stats.Packets{
			{Way: "out", Result: "sent", Count: s.Announced},
			{Way: "in", Result: "accepted", Count: s.Heard},
			{Way: "in", Result: "duplicate", Count: s.Refused.OldNews},
			{Way: "in", Result: "rejected", Count: s.Refused.Foreign + s.Refused.Malformed + s.Refused.BadSeal + s.Refused.OldBoot},
		},
	}
	if lord, ok := v.Member(v.Lord); ok {
		t.LordValor = lord.Valor
	}
	alive := n.alive()
	for _, m := range v.Members {
		if m.ID == v.Self {
			t.Valor = m.Valor
			continue
		}
		t.Members = append(t.Members, stats.Member{
			Name: n.name(m.ID), ID: m.ID, Address: alive[m.ID].Addr, Valor: m.Valor, View: uint32(m.ViewHash), Heard: wall.Add(m.Heard.Boot - now.Boot), Live: m.Alive && m.Fresh,
		})
	}
	return t
}
