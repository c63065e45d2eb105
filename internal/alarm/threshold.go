package alarm

import (
	"fmt"
	"time"

	"github.com/cohortd/cohort/internal/alarm/report"
)

// Threshold raises an alarm when a number comes to a value or above.
type Threshold struct {
	Metric string // its name in uWSGI's statistics
	Value  int64
	Alarm  string
	Text   string        // empty: what the number is
	Rate   time.Duration // raises it again so often as long as the number stays there; 0: never
	Reset  *int64        // what the number is set to then; nil: nothing
}

// Thresholds are those of a node. Whoever calls Look owns them.
type Thresholds struct {
	All    []Threshold
	raised []time.Time // by threshold, as long as its number is there
}

// Look raises alarms by how the numbers are now. Of those that value does not know nothing is raised. reset sets one.
func (t *Thresholds) Look(now time.Time, value func(metric string) (int64, bool), raise func(alarm string, e report.Event), reset func(metric string, to int64)) {
	if t.raised == nil {
		t.raised = make([]time.Time, len(t.All))
	}
	for i, h := range t.All {
		is, known := value(h.Metric)
		if !known || is < h.Value {
			t.raised[i] = time.Time{}
			continue
		}
		if last := t.raised[i]; last.IsZero() || h.Rate > 0 && now.Sub(last) >= h.Rate {
			raise(h.Alarm, h.event(is))
			t.raised[i] = now
		}
		if h.Reset != nil {
			reset(h.Metric, *h.Reset)
		}
	}
}

func (h Threshold) event(is int64) report.Event {
	text := h.Text
	if text == "" {
		text = fmt.Sprintf("%s is %d, and the threshold is %d", h.Metric, is, h.Value)
	}
	return report.Event{Kind: "metric", Text: text, Key: Key("metric", h.Metric, fmt.Sprint(h.Value), h.Text), Tags: map[string]string{"metric": h.Metric}}
}
