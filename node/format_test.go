package node

import (
	"reflect"
	"testing"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/testenv"
)

// Nodes send api.CronRun to each other, so it is a cluster format as well as an admin API type.
func TestCronRunsFrameFormatMatchesGolden(t *testing.T) {
	at := time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)
	testenv.GoldenJSON(t, "cron-runs", []api.CronRun{{
		Node: "node-a", Scheduled: at, Started: at.Add(time.Minute), Finished: true, Duration: time.Second,
		Success: true, ExitCode: 1, Error: "failed", Output: []string{"output"},
	}})
}

func TestCounterNameFormatMatchesGolden(t *testing.T) {
	testenv.GoldenJSON(t, "counters", map[string]map[string]uint64{
		"legion":        sampleCounters(t, legionCounters),
		"group":         sampleCounters(t, groupCounters),
		"tickets":       sampleCounters(t, ticketCounters),
		"rules":         sampleCounters(t, routerCounters),
		"gateway":       sampleCounters(t, gatewayCounters),
		"backends":      sampleCounters(t, backendCounters),
		"auth.throttle": sampleCounters(t, throttleCounters),
		"auth.cluster":  sampleCounters(t, loginFailureCounters),
		"locks":         sampleCounters(t, lockCounters),
		"alarm":         sampleCounters(t, alarmCounters),
		"port":          sampleCounters(t, clusterCounters),
	})
}

// sampleCounters numbers the uint64 fields of S in declaration order and returns the result of counters for that value.
// It fails the test if a field has no counter.
func sampleCounters[S any](t *testing.T, counters func(S) map[string]uint64) map[string]uint64 {
	t.Helper()
	var stats S
	var fields uint64
	var fill func(reflect.Value)
	fill = func(v reflect.Value) {
		switch v.Kind() {
		case reflect.Uint64:
			fields++
			v.SetUint(fields)
		case reflect.Struct:
			for i := range v.NumField() {
				fill(v.Field(i))
			}
		}
	}
	fill(reflect.ValueOf(&stats).Elem())
	got := counters(stats)
	if uint64(len(got)) != fields {
		t.Errorf("%T has %d uint64 fields but %d counters", stats, fields, len(got))
	}
	return got
}
