package stats

import (
	"net/http"
	"runtime"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"
)

// snapshotCollector is a prometheus.Collector that converts a new Snapshot to metrics on each scrape. Label values come
// from the configuration or from fixed sets, so clients cannot create series.
type exposition struct{ now func() Node }

// metricsHandler serves all metrics in the Prometheus or OpenMetrics format, as negotiated with the scraper.
func metricsHandler(now func() Node) http.Handler {
	r := prometheus.NewRegistry()
	r.MustRegister(exposition{now}, collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	return promhttp.HandlerFor(r, promhttp.HandlerOpts{ErrorHandling: promhttp.ContinueOnError, EnableOpenMetrics: true, MaxRequestsInFlight: 8})
}

// Describe implements prometheus.Collector. It sends no descriptors, because the set of series depends on the node.
func (exposition) Describe(chan<- *prometheus.Desc) {}

// Collect implements prometheus.Collector.
func (e exposition) Collect(to chan<- prometheus.Metric) {
	n, f := e.now(), families{to, map[string]bool{}}
	f.gauge("cohort_build_info", "Version of the program; always 1.", 1, "version", n.Version, "goversion", runtime.Version())
	f.gauge("cohort_node_ready", "Whether clients may come: it has started, is not drained and not stopping.", truth(n.Ready))
	f.http(n)
	for _, u := range n.Upstreams {
		f.gauge("cohort_upstream_up", "Whether a server was not out of reach a moment ago.", truth(u.Up), "upstream", u.Address)
		const help = "Requests passed on to a server; failed: it did not answer."
		f.counter("cohort_upstream_requests_total", help, u.Answered, "upstream", u.Address, "result", "success")
		f.counter("cohort_upstream_requests_total", help, u.Failed, "upstream", u.Address, "result", "failed")
		if u.Took != nil {
			f.histogram("cohort_upstream_latency_seconds", "Time from the connection to a server to the head of its answer.", *u.Took, "upstream", u.Address)
		}
	}
	for reason, count := range map[string]uint64{"connect_error": n.Retried.Unreached, "timeout": n.Retried.Late, "bad_response": n.Retried.Broken} {
		f.counter("cohort_upstream_retries_total", "Times that another server was asked, since one did not answer.", count, "reason", reason)
	}
	f.legions(n.Legions)
	for _, g := range n.Groups {
		f.gauge("cohort_raft_is_leader", "Whether this node leads the group.", truth(g.Leads), "group", g.Name)
		f.gauge("cohort_raft_has_leader", "Whether anybody leads the group, as this node sees it; without a leader nothing is agreed on.", truth(g.Led), "group", g.Name)
		f.gauge("cohort_raft_applied_index", "The last entry of the log that this node has applied.", float64(g.Applied), "group", g.Name)
		f.gauge("cohort_raft_peers", "Nodes in the group, this one included.", float64(g.Peers), "group", g.Name)
		if g.Agreed != nil {
			f.histogram("cohort_raft_commit_duration_seconds", "Time until changes by this node were agreed on.", *g.Agreed, "group", g.Name)
		}
	}
	f.caches(n.Caches)
	f.daemons(n.Daemons)
	f.crons(n.Crons)
	f.alarms(n.Alarms)
	f.logins(n.Logins)
	for _, m := range n.Metrics {
		if m.Told {
			f.gauge("cohort_metric", "Numbers that the rules keep; one of scope cluster is told by one node only.", float64(m.Value), "name", m.Name, "scope", scope(m.Shared))
		}
	}
	f.counter("cohort_log_dropped_total", "Lines of logs that could not be written.", n.Unlogged)
	for _, e := range n.Events {
		f.counter("cohort_events_total", "Whatever the parts of the node count, by the names of cohort status.", e.Count, "event", e.Name)
	}
}

func (f families) http(n Node) {
	f.gauge("cohort_http_in_flight", "Requests that are being answered.", float64(n.Load.Running))
	f.gauge("cohort_http_connections", "Connections of clients.", float64(n.Open))
	f.counter("cohort_http_rejected_total", "Requests answered with 400, 413 or 431 before any rule saw them.", n.Refused)
	const late = "Requests whose time was over: while they waited for an answer, or in the middle of it."
	f.counter("cohort_http_deadline_exceeded_total", late, n.Overdue-min(n.Overdue, n.CutShort), "phase", "before_response")
	f.counter("cohort_http_deadline_exceeded_total", late, n.CutShort, "phase", "during_response")
	for _, s := range n.Sockets {
		f.counter("cohort_http_received_bytes_total", "Bytes of the bodies of requests, as far as they were read.", s.Received, "listener", s.Name)
	}
	for _, l := range n.Load.Lines {
		for _, c := range l.Codes {
			f.counter("cohort_http_requests_total", "Requests answered.", c.Count, "listener", l.Listener, "method", c.Method, "code", c.Status)
		}
		f.counter("cohort_http_sent_bytes_total", "Bytes of the bodies of answers.", l.Sent, "listener", l.Listener)
		f.histogram("cohort_http_request_duration_seconds", "Time from the head of a request to the end of its answer.", l.Times, "listener", l.Listener)
	}
	for _, r := range n.Load.Routes {
		for _, c := range r.Codes {
			f.counter("cohort_route_requests_total", "Requests answered, by the name that countas: gave them.", c.Count, "route", r.Name, "code", c.Status)
		}
		f.histogram("cohort_route_request_duration_seconds", "Time from the head of a request to the end of its answer.", r.Times, "route", r.Name)
	}
}

func (f families) legions(all []Legion) {
	for _, l := range all {
		f.gauge("cohort_legion_is_lord", "Whether this node rules the legion; over all nodes the sum is 1 at most.", truth(l.Rules), "legion", l.Name)
		f.gauge("cohort_legion_epoch", "Epoch of the last lordship that this node knows; it only grows.", float64(l.Term), "legion", l.Name)
		f.counter("cohort_legion_lord_changes_total", "Changes of lord that this node saw.", l.Elections, "legion", l.Name)
		live := 1 // this node
		for _, m := range l.Members {
			live += number(m.Live)
		}
		const help = "Members that this node knows, itself included; silent: not heard of lately."
		f.gauge("cohort_legion_members", help, float64(live), "legion", l.Name, "state", "alive")
		f.gauge("cohort_legion_members", help, float64(1+len(l.Members)-live), "legion", l.Name, "state", "unreachable")
		for _, p := range l.Packets {
			f.counter("cohort_legion_packets_total", "Announcements, by their way and what came of them.", p.Count, "legion", l.Name, "direction", p.Way, "result", p.Result)
		}
	}
}

// logins emits the login counts, summed over all rules that use the same action.
func (f families) logins(all []Login) {
	sums := map[Login]uint64{} // keyed by method and result
	for _, l := range all {
		sums[Login{Method: l.Method, Result: l.Result}] += l.Count
	}
	for l, count := range sums {
		f.counter("cohort_auth_attempts_total", "What rules have answered to logins.", count, "method", l.Method, "result", l.Result)
	}
}

func (f families) caches(all []Cache) {
	for _, c := range all {
		labels := []string{"cache", c.Name, "scope", scope(c.Shared)}
		f.gauge("cohort_cache_items", "Items in the cache.", float64(c.Items), labels...)
		f.gauge("cohort_cache_bytes", "Bytes of the keys and values in the cache; a number is 8.", float64(c.Bytes), labels...)
		f.gauge("cohort_cache_max_items", "Items that the cache has room for.", float64(c.Most), labels...)
		f.counter("cohort_cache_hits_total", "Reads by this node that found their item.", c.Hits, labels...)
		f.counter("cohort_cache_misses_total", "Reads by this node that found nothing.", c.Misses, labels...)
		f.counter("cohort_cache_full_total", "Items of this node that the cache had no room for.", c.Full, labels...)
		const help = "What this node has done in the cache."
		f.counter("cohort_cache_ops_total", help, c.Hits+c.Misses, append(labels[:4:4], "op", "read")...)
		f.counter("cohort_cache_ops_total", help, c.Changes, append(labels[:4:4], "op", "write")...)
	}
}

func (f families) crons(all []Cron) {
	for _, c := range all {
		const help = "Runs of a job on this node: good, failed, and missed, which is a time that it did not begin for."
		f.counter("cohort_cron_runs_total", help, c.Good, "cron", c.Name, "result", "success")
		f.counter("cohort_cron_runs_total", help, c.Failed, "cron", c.Name, "result", "failed")
		f.counter("cohort_cron_runs_total", help, c.Missed, "cron", c.Name, "result", "missed")
		f.gauge("cohort_cron_last_duration_seconds", "Time that the last run of a job took on this node.", c.Took.Seconds(), "cron", c.Name)
		f.gauge("cohort_cron_running", "Whether the job runs on this node.", truth(c.Running), "cron", c.Name)
	}
}

func (f families) alarms(all []Alarm) {
	for _, a := range all {
		f.counter("cohort_alarm_raised_total", "Events that have raised the alarm.", a.Raised, "alarm", a.Name)
		f.counter("cohort_alarm_delivered_total", "Messages that went out; one may stand for many events.", a.Delivered, "alarm", a.Name)
		f.counter("cohort_alarm_repeated_total", "Events that were told as a number.", a.Repeated, "alarm", a.Name)
		f.counter("cohort_alarm_dropped_total", "Events that nobody is told of, since there were too many at once.", a.Dropped, "alarm", a.Name)
		f.counter("cohort_alarm_failed_total", "Messages that could not be delivered.", a.Failed, "alarm", a.Name)
	}
}

// daemons emits the daemon metrics, summed by name and legion. A daemon can appear twice during a change of epoch, when
// two guardians exist.
func (f families) daemons(all []Daemon) {
	type key struct{ name, legion string }
	var order []key
	sums := map[key]*Daemon{}
	starts := map[key]int{}
	for _, d := range all {
		k := key{d.Name, d.Legion}
		if sums[k] == nil {
			sums[k], order = &Daemon{}, append(order, k)
		}
		s := sums[k]
		s.Running, s.Ready = s.Running || d.Running, s.Ready || d.Ready
		s.Restarts += d.Restarts
		s.Good, s.Failed, s.Killed = s.Good+d.Good, s.Failed+d.Failed, s.Killed+d.Killed
		s.Resident += d.Resident
		s.CPU += d.CPU
		s.Rested = max(s.Rested, d.Rested)
		starts[k] += d.Restarts + number(d.PID != 0 || d.Restarts > 0)
	}
	for _, k := range order {
		s, labels := sums[k], []string{"daemon", k.name, "legion", k.legion}
		f.gauge("cohort_daemon_up", "Whether the program runs on this node.", truth(s.Running), labels...)
		f.gauge("cohort_daemon_ready", "Whether it does its work: it runs, and a process of an application gets requests.", truth(s.Ready), labels...)
		f.gauge("cohort_daemon_backoff_seconds", "Time since the program has ended, while it waits to be started again.", s.Rested.Seconds(), labels...)
		f.counter("cohort_daemon_starts_total", "Times that the program was started by its present guardian.", uint64(starts[k]), labels...)
		f.counter("cohort_daemon_restarts_total", "Times that it was started again since it had ended by itself.", uint64(s.Restarts), labels...)
		for reason, count := range map[string]uint64{"success": s.Good, "failed": s.Failed, "killed": s.Killed} {
			f.counter("cohort_daemon_exits_total", "Times that it has ended: with exit status 0, with another one, by a signal.", count, append(labels[:4:4], "reason", reason)...)
		}
		f.gauge("cohort_daemon_rss_bytes", "Memory of the program and of all that it has started.", float64(s.Resident), labels...)
		f.seconds("cohort_daemon_cpu_seconds_total", "Time on processors of the same since its start.", s.CPU, labels...)
	}
}

// metricEmitter sends constant metrics to a Prometheus channel. Labels are given as alternating names and values. It
// skips a metric whose name and labels duplicate an earlier one, because a duplicate would fail the whole scrape.
type families struct {
	to   chan<- prometheus.Metric
	told map[string]bool
}

func (f families) gauge(name, help string, value float64, labels ...string) {
	f.give(name, help, labels, func(d *prometheus.Desc, values []string) prometheus.Metric {
		return prometheus.MustNewConstMetric(d, prometheus.GaugeValue, value, values...)
	})
}

func (f families) counter(name, help string, value uint64, labels ...string) {
	f.give(name, help, labels, func(d *prometheus.Desc, values []string) prometheus.Metric {
		return prometheus.MustNewConstMetric(d, prometheus.CounterValue, float64(value), values...)
	})
}

func (f families) seconds(name, help string, value time.Duration, labels ...string) {
	f.give(name, help, labels, func(d *prometheus.Desc, values []string) prometheus.Metric {
		return prometheus.MustNewConstMetric(d, prometheus.CounterValue, value.Seconds(), values...)
	})
}

func (f families) histogram(name, help string, t Times, labels ...string) {
	buckets, count := map[float64]uint64{}, uint64(0)
	for i, n := range t.Counts {
		count += n
		if i < len(bounds) {
			buckets[bounds[i]] = count
		}
	}
	f.give(name, help, labels, func(d *prometheus.Desc, values []string) prometheus.Metric {
		return prometheus.MustNewConstHistogram(d, count, t.Took.Seconds(), buckets, values...)
	})
}

func (f families) give(name, help string, labels []string, build func(d *prometheus.Desc, values []string) prometheus.Metric) {
	id := name
	var names, values []string
	for i := 0; i < len(labels); i += 2 {
		value := strings.ToValidUTF8(labels[i+1], "\uFFFD") // configured names can contain any bytes
		names, values = append(names, labels[i]), append(values, value)
		id += "\x00" + value
	}
	if f.told[id] {
		return
	}
	f.told[id] = true
	f.to <- build(prometheus.NewDesc(name, help, names, nil), values)
}

func truth(is bool) float64 { return float64(number(is)) }

func scope(shared bool) string {
	if shared {
		return "cluster"
	}
	return "node"
}
