package alarm

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/cohortd/cohort/internal/telemetry/alarm/report"
)

// Each case checks a sequence of metric values, one per second.
func TestThresholds(t *testing.T) {
	zero := int64(0)
	for name, tt := range map[string]struct {
		Threshold
		numbers []int64 // negative: the metric does not exist
		want    string  // indexes of the checks that raise the alarm
	}{
		"once per crossing":      {Threshold{}, []int64{1, 9, 10, 11, 10, 9, 10}, "2 6"},
		"repeats while exceeded": {Threshold{Rate: 2 * time.Second}, []int64{10, 10, 10, 10, 10, 1}, "0 2 4"},
		"reset":                  {Threshold{Reset: &zero}, []int64{10, 0, 10}, "0 2"},
		"unknown metric":         {Threshold{}, []int64{-1, 10, -1, 10}, "1 3"},
	} {
		tt.Metric, tt.Value, tt.Alarm = "hits", 10, "ops"
		thresholds := ThresholdMonitor{Thresholds: []Threshold{tt.Threshold}}
		now, raised, resets := time.Unix(1, 0), []string{}, 0
		for i, current := range tt.numbers {
			value := func(metric string) (int64, bool) { return current, current >= 0 && metric == "hits" }
			raise := func(alarm string, e report.Event) {
				raised = append(raised, fmt.Sprint(i))
				if alarm != "ops" || e.Text != fmt.Sprintf("hits is %d, and the threshold is 10", current) {
					t.Errorf("%s: alarm %s got %q", name, alarm, e.Text)
				}
			}

			thresholds.Check(now, value, raise, func(_ string, to int64) {
				resets++
				if to != 0 {
					t.Errorf("%s: reset to %d", name, to)
				}
			})
			now = now.Add(time.Second)
		}

		if got := strings.Join(raised, " "); got != tt.want || (resets > 0) != (tt.Reset != nil) {
			t.Errorf("%s: raised at %s, and reset %d times; want %s", name, got, resets, tt.want)
		}
	}
}
