package legion

import (
	"github.com/cohortd/cohort/internal/host"
)

// RegisterMetrics adds the counters of the legion to h.
func (l *Legion) RegisterMetrics(h *host.Host) {
	host.Counters(h, "legion."+l.Name(), l.Stats)
	h.AddMetrics(func(m host.Metrics) {
		s := l.Stats()
		m.Counter("cohort_legion_lord_changes_total", "Changes of lord (leader) observed by this node.", s.LordChanges, "legion", l.Name())
		m.Gauge("cohort_legion_stopped", "Whether an operator has stopped the legion.", host.Bool(l.Maintenance().Stopped), "legion", l.Name())
		m.Gauge("cohort_legion_paused", "Whether an operator has paused the legion.", host.Bool(l.Maintenance().Paused), "legion", l.Name())
		packets := func(direction, result string, count uint64) {
			m.Counter("cohort_legion_packets_total",
				"Election announcements, by direction and result.", count, "legion", l.Name(), "direction", direction, "result", result)
		}
		packets("out", "sent", s.Announced)
		packets("in", "accepted", s.Received)
		packets("in", "duplicate", s.Rejected.Duplicate)
		packets("in", "rejected", s.Rejected.Foreign+s.Rejected.Malformed+s.Rejected.BadMAC+s.Rejected.OldIncarnation)
	})
}
