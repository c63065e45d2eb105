package stats

import (
	"regexp"
	"slices"
)

// metricSample is the current value of a metric, under its uWSGI name.
type metricSample struct {
	name      string
	value     int64
	isCounter bool // a counter rather than a gauge
	shared    bool // shared across the cluster
	exported  bool // this node exports it
}

// samples returns the node's uWSGI metrics and custom metrics, except for the numerous per-core metrics.
func (s Snapshot) samples() (all []metricSample) {
	c := Config{NoCores: true}
	for _, m := range c.toUWSGI(s).Metrics {
		all = append(all, metricSample{name: m.name, value: m.Value, isCounter: m.Type == counter || m.Type == absolute, exported: true})
	}
	own := all[len(all)-len(s.Metrics):] // custom metrics come last
	for i, m := range s.Metrics {
		own[i].shared = m.Shared
		own[i].exported = m.Exported
	}
	return all
}

// MetricValues returns the uWSGI metrics and custom metrics by name.
func (s Snapshot) MetricValues() map[string]int64 {
	all := map[string]int64{}
	for _, one := range s.samples() {
		all[one.name] = one.value
	}
	return all
}

var socketQueueMetric = regexp.MustCompile(`^socket\.\d+\.listen_queue$`)

// IsBuiltinMetric reports whether name is a uWSGI metric that nodes provide. It accepts any socket index.
func IsBuiltinMetric(name string) bool {
	return socketQueueMetric.MatchString(name) || slices.ContainsFunc(Snapshot{}.samples(), func(n metricSample) bool { return n.name == name })
}
