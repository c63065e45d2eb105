package node

import (
	"maps"
	"net/http/httptest"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/telemetry/alarm"
	"github.com/cohortd/cohort/internal/telemetry/alarm/report"
)

// allCounts returns the counters of the node's status, and its Prometheus counters and histograms.
func (m *simMachine) allCounts() map[string]float64 {
	counts, n := map[string]float64{}, m.running()
	status := n.Status()
	for _, c := range status.Counters {
		counts[c.Name] = float64(c.Value)
	}
	counts["status alarm"], counts["status limit"] = float64(status.Alarms[0].Raised), float64(status.Limits[0].Allowed)

	var listed []api.Limit
	m.w.wantNoError(m.callAPI("GET /v1/limits", &listed))
	counts["limit list"] = float64(listed[0].Allowed)
	for _, node := range n.limiter.Counts(m.w.t.Context()).Nodes {
		counts["limit counts"] += float64(node.Limits[0].Allowed)
	}

	response := httptest.NewRecorder()
	n.stats.httpHandler().ServeHTTP(response, httptest.NewRequest("GET", "/metrics", nil))
	for line := range strings.Lines(response.Body.String()) {
		name, _, _ := strings.Cut(strings.Fields(line)[0], "{")
		if strings.HasPrefix(name, "cohort_") && (strings.HasSuffix(name, "_total") || strings.HasSuffix(name, "_bucket") || strings.HasSuffix(name, "_count")) {
			series, value, _ := strings.CutLast(line, " ")
			counts[series], _ = strconv.ParseFloat(strings.TrimSpace(value), 64)
		}
	}
	return counts
}

func TestReloadNeitherResetsNorRepeatsCounts(t *testing.T) {
	runSim(t, func(w *simCluster) {
		ops, err := alarm.Parse("ops log")
		if err != nil {
			w.t.Fatal(err)
		}

		w.rules = withLimits("name=api,rate=10/1m")
		b := w.startReady(3, withDisk, func(b *simMachine) { b.cfg.Alarm.Alarms = []alarm.Spec{ops} })[2]
		n := b.running()
		b.running().Handler().ServeHTTP(httptest.NewRecorder(), httptest.NewRequest("GET", "/", nil))
		if _, err := n.limiter.Check(w.t.Context(), "api", api.LimitCheckRequest{Key: "k"}); err != nil {
			w.t.Fatal(err)
		}
		if err := n.alarms.Raise("ops", report.Event{Kind: "api", Text: "test"}); err != nil {
			w.t.Fatal(err)
		}

		time.Sleep(2 * time.Second)
		first := b.allCounts()
		unchanged := []string{
			"status alarm", "status limit", "limit list", "limit counts", "rules.requests", "legion.blue.gained", "legion.blue.lord_changes",
			`cohort_alarm_raised_total{alarm="ops"}`, `cohort_limit_requests_total{limit="api",result="allowed"}`,
			`cohort_legion_lord_changes_total{legion="blue"}`, `cohort_events_total{event="rules.requests"}`,
			`cohort_http_requests_total{code="200",listener="none",method="GET"}`,
		}

		for before, i := maps.Clone(first), 0; i < 2; i++ {
			b.upgrade(200 * time.Millisecond)
			time.Sleep(2 * time.Second)
			after := b.allCounts()
			for name, was := range before {
				if after[name] < was {
					w.t.Errorf("reload %d: %s fell from %v to %v", i+1, name, was, after[name])
				}
			}

			for _, name := range unchanged {
				if first[name] == 0 || after[name] != first[name] {
					w.t.Errorf("reload %d: %s went from %v to %v, want the same positive value", i+1, name, first[name], after[name])
				}
			}

			if got, want := after["group.control.term"], b.running().control.Stats().Term; got != float64(want) {
				w.t.Errorf("group.control.term = %v, want %d", got, want)
			}
			before = after
		}
	})
}
