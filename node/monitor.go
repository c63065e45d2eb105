package node

import (
	"time"

	"github.com/cohortd/cohort/internal/alarm"
	"github.com/cohortd/cohort/internal/alarm/report"
	"github.com/cohortd/cohort/internal/gateway"
	"github.com/cohortd/cohort/internal/monitor"
	"github.com/cohortd/cohort/router"
)

// monitorSource adapts a Node to monitor.Source.
type monitorSource struct{ n *Node }

// newMonitor returns the component that raises alarms for changes of the node's state.
func newMonitor(n *Node) *monitor.Monitor {
	return &monitor.Monitor{Config: n.cfg.Alarm, Source: monitorSource{n}, Alarms: n.alarms.Manager, Resumed: n.upgrader.resumed != nil, Log: n.log}
}

// Upgrading implements monitor.Source.
func (src monitorSource) Upgrading() bool { return src.n.upgrader.pending() }

// Snapshot implements monitor.Source.
func (src monitorSource) Snapshot() monitor.Snapshot {
	n := src.n
	s := monitor.Snapshot{
		HasLeader: map[string]bool{"control": n.control.Leader() != "", "cache": n.cache.Leader() != ""},
		Nodes:     map[string]string{}, Legions: map[string]monitor.LegionSnapshot{}, FullQueues: map[string]gateway.AcceptQueue{}, DownUpstreams: map[string]bool{},
	}
	for i, q := range n.gateway.AcceptQueues() {
		if q.Max > 0 && q.Waiting >= q.Max {
			s.FullQueues[n.cfg.Gateway.Listen[i].Addr] = q
		}
	}
	for _, u := range n.handlers.Upstreams() {
		if !u.Up {
			s.DownUpstreams[u.Address] = true
		}
	}
	for id, m := range n.aliveMembers() {
		if id != n.id.ID {
			s.Nodes[id] = m.Name
		}
	}
	for _, l := range n.legions {
		stats, view := l.Stats(), l.View()
		ls := monitor.LegionSnapshot{Gained: stats.Gained, Lost: stats.Lost, Epoch: view.Epoch, Quorate: view.Quorate(), Members: map[string]string{}}
		for _, m := range view.Members {
			if m.ID != n.id.ID && m.Alive && m.Fresh {
				ls.Members[m.ID] = m.Name
			}
		}
		if n.gates[l.Name()] != nil {
			ls.Quorate = view.Gate.Quorate
		}
		for _, m := range view.Gate.Members {
			ls.Members[m.ID] = m.Name
		}
		s.Legions[l.Name()] = ls
	}
	s.Daemons = n.allDaemons()
	return s
}

// CheckThresholds implements monitor.Source. A shared metric is checked on one node only, so that it raises one alarm.
func (src monitorSource) CheckThresholds(now time.Time, t *alarm.ThresholdMonitor) {
	n := src.n
	if len(t.Thresholds) == 0 {
		return
	}
	snapshot := n.stats.snapshot()
	values := snapshot.MetricValues()
	for _, m := range snapshot.Metrics {
		if !m.Exported {
			delete(values, m.Name)
		}
	}
	value := func(metric string) (int64, bool) {
		v, ok := values[metric]
		return v, ok
	}
	raise := func(name string, e report.Event) {
		n.alarms.Raise(name, e) //nolint:errcheck // the name was validated with the configuration
	}
	t.Check(now, value, raise, func(metric string, to int64) {
		if m, ok := n.router.Metrics().Metric(metric); ok {
			m.Change(router.MetricSet, to)
		}
	})
}
