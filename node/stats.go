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
	"github.com/cohortd/cohort/cachefsm"
	"github.com/cohortd/cohort/cachefsm/op"
	"github.com/cohortd/cohort/daemons"
	"github.com/cohortd/cohort/internal/cache/cachesvc"
	"github.com/cohortd/cohort/internal/config"
	"github.com/cohortd/cohort/internal/gateway"
	"github.com/cohortd/cohort/internal/health"
	"github.com/cohortd/cohort/internal/host"
	"github.com/cohortd/cohort/internal/sys/connlimit"
	"github.com/cohortd/cohort/internal/telemetry/stats"
	"github.com/cohortd/cohort/legion"
	"github.com/cohortd/cohort/router"
)

// statsService collects the node's statistics and publishes them: the uWSGI stats server, Prometheus metrics, health
// endpoints and push targets.
type statsService struct {
	n *Node

	requests      *stats.RequestRecorder
	commitLatency stats.LatencyRecorder // commit latency of writes to replicated caches

	groupTotals map[string]func() cachefsm.Stats // by raft group, including the counts of earlier binaries
	carried     stats.Totals                     // Prometheus counters and histograms of earlier binaries
}

// register adds the counters and metrics of the components that do not import package host, and of those that have no
// other use for it.
func (ss *statsService) register(h *host.Host) {
	n := ss.n
	ss.carried, _ = host.State(h, "metrics", func() stats.Totals { return ss.snapshot().Totals() })
	ss.groupTotals = map[string]func() cachefsm.Stats{}
	for name, g := range map[string]*cachefsm.Group{"control": n.control, "cache": n.cache} {
		ss.groupTotals[name] = host.Counters(h, "group."+name, g.Stats)
		h.AddMetrics(func(m host.Metrics) {
			s := g.Stats()
			m.Gauge("cohort_raft_is_leader",
				"Whether this node is the leader of the Raft group.", host.Bool(g.Leader() == n.id.ID), "group", name)
			m.Gauge("cohort_raft_has_leader",
				"Whether this node knows a leader of the Raft group. Nothing commits without one.", host.Bool(g.Leader() != ""), "group", name)
			m.Gauge("cohort_raft_applied_index", "Index of the last Raft log entry applied on this node.", float64(s.Applied), "group", name)
			m.Gauge("cohort_raft_peers",
				"Number of nodes in the Raft group, including this one.", float64(len(slices.Concat(g.Members()))), "group", name)
		})
	}

	host.Counters(h, "rules", func() router.Stats { return n.policy().router.Stats() })
	host.Counters(h, "tickets", n.tickets.Stats)
	if len(n.cfg.Forwards) > 0 {
		host.Counters(h, "forward", n.forwards.stats)
	}

	if n.loginFailures != nil {
		host.Counters(h, "auth.cluster", n.loginFailures.Stats)
	}
	if n.cluster != nil {
		host.Counters(h, "port", n.cluster.Stats)
		host.Counters(h, "locks", n.locks.Stats)
	}
}

// requestObserver records the start and end of each request in the request statistics. It implements router.Observer.
type requestObserver struct {
	requests *stats.RequestRecorder
	gateway  *gateway.Gateway
	vars     bool // publish the variables of in-flight requests
}

// observeRequests records the requests of p, per listener, route and upstream. The counts continue those of previous.
func (ss *statsService) observeRequests(p, previous *policy) {
	n := ss.n
	ss.requests.SetRoutes(p.routes)
	p.upstreamLatency = map[string]*stats.LatencyRecorder{}
	n.handlers.ObserveLatency(func(addr string) func(time.Duration) {
		p.upstreamLatency[addr] = cmp.Or(previous.upstreamLatency[addr], new(stats.LatencyRecorder))
		return p.upstreamLatency[addr].Add
	})
	p.router.SetObserver(&requestObserver{ss.requests, n.gateway, n.cfg.Stats.Vars})
}

// RequestStarted implements router.Observer.
func (o *requestObserver) RequestStarted(r *router.Request) {
	r.ObserverSlot = o.requests.Begin(r.ObserverSlot&slotMask, r.StartTime())
	if o.vars {
		o.requests.SetVars(r.ObserverSlot, stats.RedactVars(r.Vars()))
	}
}

// RequestFinished implements router.Observer.
func (o *requestObserver) RequestFinished(r *router.Request) {
	now := time.Now()
	place := r.ObserverSlot & slotMask
	route := r.ObserverSlot >> slotBits
	o.requests.End(place, now, stats.RequestResult{
		Route:      route,
		Listener:   o.gateway.ListenerIndex(r.Context()),
		Method:     r.HTTP.Method,
		Status:     r.Status(),
		Size:       r.BytesWritten(),
		Duration:   now.Sub(r.StartTime()),
		FromFile:   r.Source == router.SourceFile,
		FromRule:   r.Source == router.SourceRules,
		ReadError:  r.Status() == http.StatusRequestTimeout,
		WriteError: r.ClientGone(),
		Uncounted:  !r.CountsInStats(),
	})
}

// A request's Place field packs two values. The low slotBits bits are its slot ("core" in uWSGI's stats). The bits
// above hold the 1-based index of the name that countas: assigned.
const (
	slotBits = 16
	slotMask = 1<<slotBits - 1
)

var errTooManyRoutes = fmt.Errorf("more than %d distinct names", stats.MaxRoutes)

// countAs builds the routing action "countas:NAME". Each name is a metric label, so it must be a constant that clients
// cannot influence.
func (p *policy) countAs(name string, _ *router.RuleScope) (router.Action, error) {
	switch {
	case name == "" || len(name) > 100 || strings.ContainsAny(name, "$ "):
		return nil, errors.New("expected a NAME of 1 to 100 bytes, without spaces or variables")
	case !slices.Contains(p.routes, name):
		p.routes = append(p.routes, name)
	}

	if len(p.routes) > stats.MaxRoutes {
		return nil, errTooManyRoutes
	}

	number := slices.Index(p.routes, name) + 1
	return func(r *router.Request) router.Verdict {
		r.ObserverSlot = r.ObserverSlot&slotMask | number<<slotBits
		return router.Next
	}, nil
}

// notReadyReason returns why load balancers should not send requests to this node, or "" if it is ready.
func (n *Node) notReadyReason() string {
	switch {
	case n.stopping.Load():
		return "the node is stopping"
	case !n.up.Load():
		return "the node is starting"
	case n.draining.Load():
		return "the node is drained"
	}
	return cmp.Or(n.readiness.Fault(), n.health.monitor.LoadError())
}

// timedStore wraps a cache store and records the latency of successful writes.
type timedStore struct {
	cachesvc.Store
	latency *stats.LatencyRecorder
}

// Do implements cachesvc.Store.
func (t timedStore) Do(ctx context.Context, o []byte) (op.Result, error) {
	start := time.Now()
	r, err := t.Store.Do(ctx, o)
	if err == nil {
		t.latency.Add(time.Since(start))
	}
	return r, err
}

// httpHandler returns the handler for /metrics, /livez and /readyz.
func (ss *statsService) httpHandler() http.Handler {
	return stats.MonitoringHandler(ss.snapshot, ss.n.notReadyReason)
}

// registry provides the routing actions health: and countas:. health: serves readiness probes on the client listeners;
// these are not counted as requests.
func (ss *statsService) registry(p *policy) router.Registry {
	return router.Registry{Actions: map[string]router.ActionBuilder{
		"health":  router.Terminal(router.HealthAction(func() bool { return ss.n.notReadyReason() == "" })),
		"countas": p.countAs,
	}}
}

// serveStats runs the uWSGI-compatible stats server.
func (ss *statsService) serveStats(ctx context.Context, ready func()) error {
	n := ss.n
	l, err := ss.listen(ctx, "stats", n.cfg.Stats.Addr, n.cfg.Stats.Where)
	if err != nil {
		return err
	}
	ready()
	return n.cfg.Stats.Serve(ctx, l, connlimit.NewBudget(n.descriptors.monitoring, n.log.With("component", "stats")), ss.snapshot)
}

// serveMetrics serves httpHandler on the http-metrics address.
func (ss *statsService) serveMetrics(ctx context.Context, ready func()) error {
	n := ss.n
	l, err := ss.listen(ctx, "metrics", n.cfg.Stats.MetricsAddr, n.cfg.Stats.MetricsWhere)
	if err != nil {
		return err
	}
	ready()
	log := n.log.With("component", "metrics")
	return stats.ServeMonitoring(ctx, l, connlimit.NewBudget(n.descriptors.monitoring, log), ss.httpHandler(), log)
}

// pushStats sends statistics to the stats-push and carbon targets.
func (ss *statsService) pushStats(ctx context.Context, ready func()) error {
	ready()
	ss.n.cfg.Stats.Push(ctx, ss.snapshot, ss.n.log.With("component", "pushers"))
	<-ctx.Done()
	return nil
}

func (ss *statsService) listen(ctx context.Context, part, addr, where string) (net.Listener, error) {
	l, err := ss.n.cfg.Gateway.OpenListener(ctx, gateway.ListenerConfig{Addr: addr, Where: where}, nil)
	if err == nil {
		ss.n.log.Info("listening", "component", part, "addr", l.Addr().String())
	}
	return l, err
}

// snapshot returns the node's current statistics. It reads only local state and never waits for other nodes.
func (ss *statsService) snapshot() stats.Snapshot {
	n := ss.n
	status := publicStatus(n.Status())
	dir, _ := os.Getwd() // empty if the directory was removed
	requests := n.policy().router.Stats()
	t := stats.Snapshot{
		Version:                     n.deps.Version,
		Ready:                       n.notReadyReason() == "",
		Started:                     time.Now().Add(-status.Uptime),
		Generation:                  n.upgrader.count() + 1,
		Dir:                         dir,
		VirtualBytes:                router.ProcessMemory(0),
		ResidentBytes:               router.ProcessMemory(1),
		Requests:                    ss.requests.Stats(),
		DeadlineExceeded:            requests.Timeouts,
		DeadlineExceededMidResponse: requests.Truncated,
		Sockets:                     ss.socketStats(),
		Caches:                      ss.cacheStats(),
		Metrics:                     ss.customMetrics(),
		Cohort:                      status,
		UpstreamLatency:             n.policy().upstreamLatency,
		CommitLatency:               &ss.commitLatency,
		Collect:                     n.host.CollectMetrics,
		Carried:                     ss.carried,
	}

	for _, d := range n.allDaemons() {
		entry := daemonStats(d, time.Now())
		entry.Ready = n.daemonReady(d)
		h := n.health.monitor.Daemon(d.Name, d.Epoch)
		entry.Monitored = h.State != ""
		entry.Healthy = h.State == health.Healthy
		entry.FailedRuns = h.FailedRuns
		entry.Command = config.ProgramName(entry.Command)
		entry.ResidentBytes, entry.CPU = daemons.Usage(d.PID)
		t.Daemons = append(t.Daemons, entry)
	}

	if lost := n.cfg.Logs.Files.Dropped; lost != nil {
		t.DroppedLogLines = lost.Load()
	}

	jobs := n.crons.scheduler.Status()
	for i, c := range status.Crons {
		entry := stats.CronJob{
			Fields: c.Fields, Command: c.Command, Legion: c.Legion, Unique: c.Unique, Running: c.Running > 0,
			Name: c.Name, Succeeded: jobs[i].Succeeded, Failed: jobs[i].Failed, Missed: jobs[i].Missed, Failing: c.Failed, Disabled: c.Disabled,
		}
		for _, run := range jobs[i].State.Runs {
			if !run.Outcome.IsMissed() {
				entry.LastStarted = run.Started
				entry.LastDuration = cmp.Or(run.Duration, entry.LastDuration)
			}
		}
		t.Crons = append(t.Crons, entry)
	}

	for _, l := range n.legions {
		t.Legions = append(t.Legions, ss.legionStats(l))
	}
	return t
}

// publicStatus returns s for clients that are not authenticated. Any argument of a command can be a secret, and so can
// its output, so only the name of the program remains. Locks are removed, because applications choose their names.
func publicStatus(s api.Status) api.Status {
	s.Locks = api.LockList{}

	s.Daemons = slices.Clone(s.Daemons)
	s.Crons = slices.Clone(s.Crons)
	for i := range s.Daemons {
		d := &s.Daemons[i]
		d.Command = config.ProgramName(d.Command)
		d.Output = nil
	}

	for i := range s.Crons {
		job := &s.Crons[i]
		job.Command = config.ProgramName(job.Command)
		if job.LastRun != nil {
			run := *job.LastRun
			run.Output = nil
			run.Error = ""
			job.LastRun = &run
		}
	}

	if s.Upgrade != nil {
		s.Upgrade = new(*s.Upgrade)
		s.Upgrade.StoppedJobs = nil // the name of a touch command contains a path
	}
	return s
}

// daemonStats converts a daemon's status to statistics. The caller adds CPU and memory usage.
func daemonStats(d daemons.Status, now time.Time) stats.Daemon {
	out := stats.Daemon{
		Name: d.Name, Legion: d.Legion, Command: d.Command, PID: d.PID, Running: d.State == daemons.Running, Restarts: d.Restarts,
		Succeeded: d.Exits.Succeeded, Failed: d.Exits.Failed, Killed: d.Exits.Killed,
	}
	if d.State == daemons.Backoff {
		out.Backoff = max(now.Sub(d.Since), time.Millisecond)
	}
	return out
}

func (ss *statsService) socketStats() (all []stats.Socket) {
	n := ss.n
	queues := n.gateway.AcceptQueues()
	received := n.gateway.BytesReceived()
	for i, l := range n.cfg.Gateway.Listen {
		s := stats.Socket{Name: l.Addr, Protocol: "http", QueueLen: queues[i].Waiting, MaxQueueLen: queues[i].Max, ReceivedBytes: received[i]}
		switch {
		case l.Protocol != "":
			s.Protocol = string(l.Protocol)
		case l.TLS != nil:
			s.Protocol = "https"
		}
		all = append(all, s)
	}
	return all
}

func (ss *statsService) cacheStats() (all []stats.Cache) {
	for i, scope := range ss.n.caches.Infos() {
		s := i.Spec
		entry := stats.Cache{
			Name:      s.Name,
			Shared:    scope == "cluster",
			Items:     i.Items,
			Bytes:     i.Bytes,
			MaxItems:  s.Items,
			KeySize:   s.KeySize,
			BlockSize: s.BlockSize,
		}

		u := ss.n.caches.Usage(s.Name)
		entry.Hits = u.Hits
		entry.Misses = u.Misses
		entry.Full = u.Full
		entry.Writes = u.Changes
		entry.LastWrite = u.Changed
		all = append(all, entry)
	}

	slices.SortFunc(all, func(a, b stats.Cache) int { return cmp.Compare(a.Name, b.Name) })
	return all
}

func (ss *statsService) customMetrics() (all []stats.CustomMetric) {
	_, leads := ss.n.cache.Leading()
	metrics := ss.n.policy().router.Metrics()
	for _, name := range metrics.Names() {
		m, _ := metrics.Metric(name)
		all = append(all, stats.CustomMetric{Name: name, Value: m.Value(), Shared: m.Shared(), Exported: !m.Shared() || leads})
	}
	return all
}

// legionStats returns the statistics of a legion. Times are converted to wall-clock time, as in uWSGI's stats.
func (ss *statsService) legionStats(l *legion.Legion) stats.Legion {
	n := ss.n
	v := l.View()
	now := n.deps.Clock.Now()
	wall := time.Now()

	t := stats.Legion{
		Name:      l.Name(),
		Address:   n.advertisedAddr(),
		ID:        v.Self,
		ViewHash:  uint32(v.Hash()),
		Quorum:    v.Quorum,
		Lord:      v.Lord,
		IsLord:    l.IsLord(),
		LordSince: l.LordSince(),
		Epoch:     v.Epoch,
	}

	if lord, ok := v.Member(v.Lord); ok {
		t.LordValor = lord.Valor
	}
	if lord, ok := v.ExternalLord(); ok {
		t.Lord = lord.ID
		t.LordValor = lord.Valor
	}

	for _, m := range v.Gate.Members {
		t.Members = append(t.Members, stats.Member{
			Name:     m.Name,
			ID:       m.ID,
			Address:  m.Host,
			Valor:    m.Valor,
			LastSeen: wall.Add(-m.Age),
			Alive:    true,
		})
	}

	alive := n.aliveMembers()
	for _, m := range v.Members {
		if m.ID == v.Self {
			t.Valor = m.Valor
			continue
		}

		t.Members = append(t.Members, stats.Member{
			Name:     n.host.Name(m.ID),
			ID:       m.ID,
			Address:  alive[m.ID].Addr,
			Valor:    m.Valor,
			ViewHash: uint32(m.ViewHash),
			LastSeen: wall.Add(m.LastSeen.Boot - now.Boot),
			Alive:    m.Alive && m.Fresh,
		})
	}
	return t
}
