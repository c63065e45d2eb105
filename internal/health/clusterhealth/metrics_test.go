package clusterhealth

import (
	"testing"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/testenv"
)

func TestMetricsReportAssessment(t *testing.T) {
	m, problem := testenv.Metrics{}, api.Problem{Kind: "voter-not-replicating", Node: "n3"}
	collectMetrics(m, api.Health{
		State: api.Degraded, FailureTolerance: 1, Problems: []api.Problem{problem, problem},
		Nodes: []api.NodeHealth{
			{Name: "n3", Groups: []api.ReplicaHealth{{Group: "cache", Lag: new(uint64(40)), LastContact: new(2 * time.Second), SyncLatency: new(5 * time.Millisecond)}}},
			{Name: "n5", Role: "client", Self: true, Groups: []api.ReplicaHealth{{Group: "cache", Lag: new(uint64(5))}}},
			{Name: "n6", Role: "client", Groups: []api.ReplicaHealth{{Group: "cache", Lag: new(uint64(6))}}},
			{Name: "n4", Groups: []api.ReplicaHealth{{Group: "cache"}}},
		},
	})

	m.Expect(t, testenv.Metrics{
		"cohort_health_state state degraded":                        1,
		"cohort_health_state state healthy":                         0,
		"cohort_health_failure_tolerance":                           1,
		"cohort_health_problems kind voter-not-replicating node n3": 2,
		"cohort_raft_lag_entries group cache node n3":               40,
		"cohort_raft_last_contact_seconds group cache node n3":      2,
		"cohort_raft_sync_latency_seconds group cache node n3":      0.005,
		"cohort_raft_lag_entries group cache node n5":               5,
	})
	if _, ok := m["cohort_raft_lag_entries group cache node n6"]; ok {
		t.Error("another client has a series")
	}
}
