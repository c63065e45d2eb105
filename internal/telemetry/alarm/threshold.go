package alarm

import (
	"fmt"
	"time"

	"github.com/cohortd/cohort/internal/telemetry/alarm/report"
)

// Threshold raises an alarm when a metric reaches or exceeds a value.
type Threshold struct {
	Metric string // name in uWSGI's statistics
	Value  int64
	Alarm  string
	Text   string        // if empty, the message states the metric's value
	Rate   time.Duration // interval at which the alarm repeats while the metric stays high; 0 never repeats
	Reset  *int64        // if not nil, the metric is set to this value when it reaches the threshold
}

// ThresholdMonitor checks a set of thresholds and remembers which are exceeded. It is not safe for concurrent use.
type ThresholdMonitor struct {
	Thresholds []Threshold
	raised     []time.Time // when each threshold last raised its alarm; zero while the metric is below it
}

// Check reads each metric with value, and calls raise and reset as its threshold requires. Unknown metrics raise
// nothing.
func (t *ThresholdMonitor) Check(
	now time.Time, value func(metric string) (int64, bool), raise func(alarm string, e report.Event), reset func(metric string, to int64),
) {
	if t.raised == nil {
		t.raised = make([]time.Time, len(t.Thresholds))
	}

	for i, h := range t.Thresholds {
		current, known := value(h.Metric)
		if !known || current < h.Value {
			t.raised[i] = time.Time{}
			continue
		}
		if last := t.raised[i]; last.IsZero() || (h.Rate > 0 && now.Sub(last) >= h.Rate) {
			raise(h.Alarm, h.event(current))
			t.raised[i] = now
		}
		if h.Reset != nil {
			reset(h.Metric, *h.Reset)
		}
	}
}

func (t Threshold) event(current int64) report.Event {
	text := t.Text
	if text == "" {
		text = fmt.Sprintf("%s is %d, and the threshold is %d", t.Metric, current, t.Value)
	}
	return report.Event{
		Kind: "metric",
		Text: text,
		Key:  DedupKey("metric", t.Metric, fmt.Sprint(t.Value), t.Text),
		Tags: map[string]string{"metric": t.Metric},
	}
}
