// Package collect converts the state of a node's features to the types of package stats, and records their requests. It is
// separate from stats so that the formats and servers there depend on no other feature.
package collect

import (
	"cmp"
	"slices"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/daemons"
	"github.com/cohortd/cohort/internal/cache/cachesvc"
	"github.com/cohortd/cohort/internal/cluster"
	"github.com/cohortd/cohort/internal/gateway"
	"github.com/cohortd/cohort/internal/jobs/cron"
	"github.com/cohortd/cohort/internal/sys/clock"
	"github.com/cohortd/cohort/internal/telemetry/stats"
	"github.com/cohortd/cohort/legion"
	"github.com/cohortd/cohort/router"
)

// PublicStatus returns s for clients that are not authenticated. Any argument of a command can be a secret, and so can
// its output, so only the name of the program remains. Locks are removed, because applications choose their names.
func PublicStatus(s api.Status, programName func(command string) string) api.Status {
	s.Locks = api.LockList{}

	s.Daemons = slices.Clone(s.Daemons)
	s.Crons = slices.Clone(s.Crons)
	for i := range s.Daemons {
		d := &s.Daemons[i]
		d.Command = programName(d.Command)
		d.Output = nil
	}

	for i := range s.Crons {
		job := &s.Crons[i]
		job.Command = programName(job.Command)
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

// Daemon converts a daemon's status to statistics. The caller adds CPU and memory usage.
func Daemon(d daemons.Status, now time.Time) stats.Daemon {
	out := stats.Daemon{
		Name: d.Name, Legion: d.Legion, Command: d.Command, PID: d.PID, Running: d.State == daemons.Running, Restarts: d.Restarts,
		Succeeded: d.Exits.Succeeded, Failed: d.Exits.Failed, Killed: d.Exits.Killed,
	}
	if d.State == daemons.Backoff {
		out.Backoff = max(now.Sub(d.Since), time.Millisecond)
	}
	return out
}

// CronJobs combines the public description of each job with its state in jobs. A reload may have replaced the jobs
// between the two snapshots, so it omits a job that is not at the same position in both.
func CronJobs(public []api.CronJob, jobs []cron.Status) (all []stats.CronJob) {
	for i, c := range public {
		if i >= len(jobs) || jobs[i].Name != c.Name {
			continue
		}

		fields := jobs[i].Schedule.UWSGIFields()
		entry := stats.CronJob{
			Fields: fields[:], Command: c.Command, Legion: c.Legion, Unique: c.Unique, Running: c.Running > 0,
			Name: c.Name, Succeeded: jobs[i].Succeeded, Failed: jobs[i].Failed, Missed: jobs[i].Missed, Failing: c.Failed, Disabled: c.Disabled,
		}
		for _, run := range jobs[i].State.Runs {
			if !run.Outcome.IsMissed() {
				entry.LastStarted = run.Started
				entry.LastDuration = cmp.Or(run.Duration, entry.LastDuration)
			}
		}
		all = append(all, entry)
	}
	return all
}

// Sockets returns the statistics of the listeners with which g was configured.
func Sockets(g *gateway.Gateway, listeners []gateway.ListenerConfig) (all []stats.Socket) {
	queues := g.AcceptQueues()
	received := g.BytesReceived()
	for i, l := range listeners {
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

// Caches returns the statistics of all caches, sorted by name.
func Caches(caches *cachesvc.Service) (all []stats.Cache) {
	for i, scope := range caches.Infos() {
		s := i.Spec
		entry := stats.Cache{
			Name:      s.Name,
			Shared:    scope == "cluster",
			Items:     i.Items,
			Bytes:     i.Bytes,
			MaxItems:  s.Items,
			MaxBytes:  s.ByteLimit(),
			KeySize:   s.KeySize,
			BlockSize: s.BlockSize,
		}

		u := caches.Usage(s.Name)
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

// CustomMetrics returns the metrics of the routing rules. A shared one is exported only if this node leads the cache group.
func CustomMetrics(rules *router.Router, leads bool) (all []stats.CustomMetric) {
	metrics := rules.Metrics()
	for _, name := range metrics.Names() {
		m, _ := metrics.Metric(name)
		all = append(all, stats.CustomMetric{Name: name, Value: m.Value(), Shared: m.Shared(), Exported: !m.Shared() || leads})
	}
	return all
}

// Cluster describes the nodes for Legion.
type Cluster struct {
	Address string                    // of this node
	Alive   map[string]cluster.Member // by ID
	Name    func(id string) string
}

// Legion returns the statistics of a legion. Times are converted to wall-clock time, as in uWSGI's stats.
func Legion(l *legion.Legion, c Cluster, now clock.Reading) stats.Legion {
	v := l.View()
	wall := time.Now()

	t := stats.Legion{
		Name:      l.Name(),
		Address:   c.Address,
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

	for _, m := range v.Members {
		if m.ID == v.Self {
			t.Valor = m.Valor
			continue
		}

		t.Members = append(t.Members, stats.Member{
			Name:     c.Name(m.ID),
			ID:       m.ID,
			Address:  c.Alive[m.ID].Addr,
			Valor:    m.Valor,
			ViewHash: uint32(m.ViewHash),
			LastSeen: wall.Add(m.LastSeen.Boot - now.Boot),
			Alive:    m.Alive && m.Fresh,
		})
	}
	return t
}
