package clusterhealth

import (
	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/host"
)

// RegisterMetrics adds the metrics of the current assessment to h.
func (m *Monitor) RegisterMetrics(h *host.Host) {
	h.AddMetrics(func(to host.Metrics) { collectMetrics(to, m.Current()) })
}

func collectMetrics(m host.Metrics, h api.Health) {
	for _, state := range []string{"healthy", "degraded", "unavailable"} {
		m.Gauge("cohort_health_state",
			"Whether the cluster is in this state, as seen by this node.", host.Bool(string(h.State) == state), "state", state)
	}

	m.Gauge("cohort_health_failure_tolerance",
		"Number of further nodes that can fail before a quorum, or the last candidate of a legion, is lost.", float64(h.FailureTolerance))
	counts := map[[2]string]int{}
	for _, p := range h.Problems {
		counts[[2]string{p.Kind, p.Node}]++
	}

	for p, count := range counts {
		m.Gauge("cohort_health_problems", "Current problems, by kind and by the node at fault.", float64(count), "kind", p[0], "node", p[1])
	}

	for _, node := range h.Nodes {
		// Otherwise each new client would add series to every node.
		if node.Role == "client" && !node.Self {
			continue
		}

		for _, r := range node.Groups {
			labels := []string{"group", r.Group, "node", node.Name}
			if r.Lag != nil {
				m.Gauge("cohort_raft_lag_entries", "Raft log entries that the node has not stored yet.", float64(*r.Lag), labels...)
			}
			if r.LastContact != nil {
				m.Gauge("cohort_raft_last_contact_seconds",
					"Time since the node last responded to the Raft leader.", r.LastContact.Seconds(), labels...)
			}
			if r.SyncLatency != nil {
				m.Gauge("cohort_raft_sync_latency_seconds",
					"Duration of the node's recent Raft log writes, or of one that is stalled.", r.SyncLatency.Seconds(), labels...)
			}
		}
	}
}
