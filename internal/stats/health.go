package stats

import "time"

// Health is the node's assessment of the whole cluster, as in `cohort status`.
type Health struct {
	State            string // healthy, degraded or unavailable
	FailureTolerance int
	Problems         []Problem
	Replicas         []Replica
}

// Problem is one reason why the cluster is not healthy.
type Problem struct{ Kind, Node string }

// Replica holds the measurements of one node's replica of a Raft group. Unknown ones are nil.
type Replica struct {
	Node, Group              string
	Lag                      *uint64
	LastContact, SyncLatency *time.Duration
}

func (f metricEmitter) health(h Health) {
	for _, state := range []string{"healthy", "degraded", "unavailable"} {
		f.gauge("cohort_health_state", "Whether the cluster is in this state, as seen by this node.", boolToFloat(h.State == state), "state", state)
	}
	f.gauge("cohort_health_failure_tolerance", "Number of further nodes that can fail before a quorum is lost.", float64(h.FailureTolerance))
	counts := map[Problem]int{}
	for _, p := range h.Problems {
		counts[p]++
	}
	for p, count := range counts {
		f.gauge("cohort_health_problems", "Current problems, by kind and by the node at fault.", float64(count), "kind", p.Kind, "node", p.Node)
	}
	for _, r := range h.Replicas {
		labels := []string{"group", r.Group, "node", r.Node}
		if r.Lag != nil {
			f.gauge("cohort_raft_lag_entries", "Raft log entries that the node has not stored yet.", float64(*r.Lag), labels...)
		}
		if r.LastContact != nil {
			f.gauge("cohort_raft_last_contact_seconds", "Time since the node last responded to the Raft leader.", r.LastContact.Seconds(), labels...)
		}
		if r.SyncLatency != nil {
			f.gauge("cohort_raft_sync_latency_seconds", "Duration of the node's recent Raft log writes, or of one that is stalled.", r.SyncLatency.Seconds(), labels...)
		}
	}
}
