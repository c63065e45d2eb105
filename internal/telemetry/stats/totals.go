package stats

import (
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"
)

// Total is the value of one Prometheus counter or histogram, as it is passed to the new binary in an upgrade or reload.
type Total struct {
	Value   uint64        `json:"value,omitempty"`
	Buckets []uint64      `json:"buckets,omitempty"` // not cumulative
	Sum     time.Duration `json:"sum,omitempty"`
}

// Totals holds totals by series. A key is the metric name and its label names and values, separated by NUL bytes.
type Totals map[string]Total

// Totals returns the current values of the counters and histograms, to be used as Carried by the next binary.
func (s Snapshot) Totals() Totals {
	metrics := make(chan prometheus.Metric)
	totals := Totals{}
	go func() {
		defer close(metrics)
		metricEmitter{to: metrics, seen: map[string]bool{}, carried: s.Carried, totals: totals}.all(s)
	}()
	for range metrics {
	}
	return totals
}

func seriesKey(name string, labels []string) string {
	return strings.ToValidUTF8(strings.Join(append([]string{name}, labels...), "\x00"), "\uFFFD")
}

// carry returns t plus the total of the same series in earlier binaries, and records the sum.
func (e metricEmitter) carry(name string, labels []string, t Total) Total {
	key := seriesKey(name, labels)
	before := e.carried[key]
	t.Value += before.Value
	t.Sum += before.Sum
	if len(before.Buckets) == len(t.Buckets) { // another version may have other buckets
		for i, n := range before.Buckets {
			t.Buckets[i] += n
		}
	}

	if _, duplicate := e.totals[key]; !duplicate && e.totals != nil {
		e.totals[key] = t
	}
	return t
}

// carriedCounters emits the series of a counter that only earlier binaries have used. It must follow the others.
func (e metricEmitter) carriedCounters(name, help string) {
	for _, key := range slices.Sorted(maps.Keys(e.carried)) {
		if parts := strings.Split(key, "\x00"); parts[0] == name && len(parts)%2 == 1 {
			e.Counter(name, help, 0, parts[1:]...)
		}
	}
}

// withCarriedListener adds the entry for requests without a listener if only earlier binaries have had such requests.
func (e metricEmitter) withCarriedListener(all []ListenerStats) []ListenerStats {
	const none = "none"
	_, carried := e.carried[seriesKey("cohort_http_sent_bytes_total", []string{"listener", none})]
	if !carried || slices.ContainsFunc(all, func(l ListenerStats) bool { return l.Listener == none }) {
		return all
	}
	return append(slices.Clip(all), ListenerStats{Listener: none})
}
